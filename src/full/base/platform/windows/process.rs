//! Controls child processes.
//!
//! The Win32 API can neither suspend a whole process nor name its parent directly. The functions
//! that start with `Nt` belong to the layer beneath it, which debuggers and task managers use.

use std::io;
use std::os::windows::io::{AsRawHandle, HandleOrNull, OwnedHandle, RawHandle};
use std::os::windows::process::CommandExt;
use std::process::{Child, Command, ExitStatus};
use std::ptr;
use std::sync::LazyLock;

use super::signals::CTRL_BREAK_EVENT;
use super::{Bool, FALSE, check_success};

/// Windows' `NTSTATUS`, which is negative for an error.
type NativeStatus = i32;

const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;
/// The access right to wait for a process.
const SYNCHRONIZE: u32 = 0x0010_0000;
const WAIT_TIMEOUT: u32 = 258;
const PROCESS_BASIC_INFORMATION: u32 = 0;

/// The exit code of a process that did not handle Ctrl-C or Ctrl-Break.
const STATUS_CONTROL_C_EXIT: NativeStatus = 0xc000_013a_u32 as NativeStatus;

/// The id that stands for a parent that has exited. It belongs to the system's idle process.
const NO_PARENT: u32 = 0;

/// Windows' `PROCESS_BASIC_INFORMATION`.
#[repr(C)]
#[derive(Default)]
struct BasicInformation {
    other_fields: [usize; 5],
    parent_id: usize,
}

#[link(name = "kernel32")]
unsafe extern "system" {
    pub(super) safe fn GetCurrentProcess() -> RawHandle;
    safe fn OpenProcess(access: u32, is_inheritable: Bool, id: u32) -> HandleOrNull;
    safe fn GenerateConsoleCtrlEvent(event: u32, process_group: u32) -> Bool;
    fn WaitForSingleObject(handle: RawHandle, timeout_ms: u32) -> u32;
}

#[link(name = "ntdll")]
unsafe extern "system" {
    fn NtSuspendProcess(process: RawHandle) -> NativeStatus;
    fn NtResumeProcess(process: RawHandle) -> NativeStatus;
    fn NtQueryInformationProcess(
        process: RawHandle,
        class: u32,
        information: *mut BasicInformation,
        len: u32,
        written_len: *mut u32,
    ) -> NativeStatus;
    safe fn RtlNtStatusToDosError(status: NativeStatus) -> u32;
}

/// Makes the child start in its own process group, in which Ctrl-C is disabled.
pub fn isolate_from_terminal_signals(command: &mut Command) {
    command.creation_flags(CREATE_NEW_PROCESS_GROUP);
}

/// Freezes all threads of a child. Unlike on Unix, each call needs its own [`resume_process`].
pub fn pause_process(child: &Child) -> io::Result<()> {
    // SAFETY: The handle is open while `child` is borrowed.
    check_native_status(unsafe { NtSuspendProcess(child.as_raw_handle()) })
}

/// Lets a paused child continue. This has no effect on a child that is running.
pub fn resume_process(child: &Child) -> io::Result<()> {
    // SAFETY: The handle is open while `child` is borrowed.
    check_native_status(unsafe { NtResumeProcess(child.as_raw_handle()) })
}

/// Asks a child to stop by sending it Ctrl-Break. The child must have been started with
/// [`isolate_from_terminal_signals`]. Fails if this process has no console.
pub fn terminate_process(child: &Child) -> io::Result<()> {
    check_success(GenerateConsoleCtrlEvent(CTRL_BREAK_EVENT, child.id()))
}

/// Returns whether a process was ended by Ctrl-C or Ctrl-Break, because it had no handler.
pub fn has_ended_by_stop_signal(status: ExitStatus) -> bool {
    status.code() == Some(STATUS_CONTROL_C_EXIT)
}

/// Returns the id of the parent process, or 0 once the parent has exited.
pub fn parent_process_id() -> u32 {
    // Windows keeps reporting the id of a parent that has exited, and may reuse that id. A handle
    // always refers to the same process.
    static PARENT: LazyLock<Option<ParentProcess>> = LazyLock::new(ParentProcess::open);

    match &*PARENT {
        Some(parent) if parent.is_running() => parent.id,
        _ => NO_PARENT,
    }
}

struct ParentProcess {
    id: u32,
    handle: OwnedHandle,
}

impl ParentProcess {
    fn open() -> Option<ParentProcess> {
        let mut information = BasicInformation::default();
        // SAFETY: The call writes at most the given number of bytes to `information`.
        let status = unsafe {
            NtQueryInformationProcess(
                GetCurrentProcess(),
                PROCESS_BASIC_INFORMATION,
                &mut information,
                size_of::<BasicInformation>() as u32,
                ptr::null_mut(),
            )
        };
        check_native_status(status).ok()?;

        let id = information.parent_id as u32;
        let handle = OpenProcess(SYNCHRONIZE, FALSE, id).try_into().ok()?;
        Some(ParentProcess { id, handle })
    }

    fn is_running(&self) -> bool {
        // SAFETY: The handle is open while `self` is borrowed.
        unsafe { WaitForSingleObject(self.handle.as_raw_handle(), 0) == WAIT_TIMEOUT }
    }
}

fn check_native_status(status: NativeStatus) -> io::Result<()> {
    if status < 0 {
        return Err(io::Error::from_raw_os_error(RtlNtStatusToDosError(status) as i32));
    }
    Ok(())
}

/// Windows has no number for a user, so this is a checksum of the name.
pub fn user_id() -> u32 {
    let name = std::env::var_os("USERNAME").unwrap_or_default();
    crate::base::crc32::crc32(0, name.as_encoded_bytes())
}
