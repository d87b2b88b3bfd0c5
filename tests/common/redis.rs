//! A real Redis, to compare with.

use super::*;

/// Whether Redis's server and its client are installed.
pub fn have_redis() -> bool {
    have("redis-server", "redis-server") && have("redis-cli", "redis-tools")
}

/// A real `redis-server` on a free port; killed when dropped.
#[derive(Debug)]
pub struct Redis {
    pub port: u16,
    _program: Program,
    _folder: TempDir,
}

impl Redis {
    pub fn start() -> Redis {
        Redis::start_with(&[])
    }

    /// With more options.
    pub fn start_with(options: &[&str]) -> Redis {
        let folder = tempfile::tempdir().unwrap();
        // It cannot pick one itself.
        let port = free_port();
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]).args(options);
        command.args(["--port", &port.to_string()]).current_dir(folder.path());
        let program = Program(command.stdout(Stdio::null()).spawn().unwrap());
        poll("Redis answers", || {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
            stream.write_all(b"PING\r\n").ok()?;
            let mut reply = [0; 7];
            stream.read_exact(&mut reply).ok()?;
            (reply == *b"+PONG\r\n").then_some(())
        });
        Redis { port, _program: program, _folder: folder }
    }
}
