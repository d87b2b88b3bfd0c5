#!/bin/sh
# Builds a program for run_server.sh and run_client.sh, unless it is up to date:
#
#     compile.sh [kvstore | kvstore-first]
CDPATH='' cd "$(dirname "$0")/../../.." || exit
program=${1:-kvstore}
binary=target/release/$program

# The two programs share no code, so an edit of one is no reason to build the other.
#
# The stamp file describes the start of the program's last successful build: its modification time
# is that moment, and it contains what `list_sources` printed then.
if [ "$program" = kvstore ]; then
    folder=src
    other_program=src/first
    stamp=target/last_compiled
    duration="The first build takes one to three minutes"
else
    folder=src/first
    other_program=src/full/main.rs
    stamp=target/last_compiled_first
    duration="That takes seconds if the full server is built, and otherwise up to three minutes"
fi

# What `list_inodes` printed at the same moment.
inodes=${stamp}_inodes

# find_sources EXPRESSION…: runs `find` on the program's sources and the manifests.
find_sources() {
    find "$folder" Cargo.* -path "$other_program" -prune -o "$@"
}

# Prints the checksum, the size and the path of each source file.
list_sources() {
    find_sources -type f -exec cksum {} + 2>/dev/null | LC_ALL=C sort
}

# Prints the numbers that identify the folder and the manifests, whatever their names and times.
list_inodes() {
    ls -di "$folder" Cargo.* 2>/dev/null
}

has_other_inodes() {
    [ -e "$inodes" ] && [ "$(list_inodes)" != "$(cat "$inodes")" ]
}

has_source_changed() {
    # A file has two times. Its modification time (-newer) can be old although the file has just
    # been restored from a backup. Its change time (-cnewer) is then new, except after a rename on
    # some systems. But a rename within src updates the times of a directory, and one that replaces
    # src or a manifest brings another inode. With none of these signs, no file needs to be read.
    # BusyBox's find lacks -cnewer and fails here, so it always goes on to the slower checks.
    if suspects=$(find_sources \( -newer "$stamp" -o -cnewer "$stamp" \) -print 2>/dev/null); then
        [ -n "$suspects" ] || has_other_inodes || return 1
    fi
    [ -z "$(find_sources -newer "$stamp" -print)" ] || return 0

    # Only a change time or an inode is new. That happens when a file is restored from a backup, but
    # also after chmod or ln, so the contents have to decide.
    [ "$(list_sources)" = "$(cat "$stamp")" ] || return 0

    # The contents are those of the stamp. But a `cargo build` by hand leaves the binary newer than
    # the stamp. That build may have compiled an edit, which the user has since undone. A later
    # chmod looks the same, and costs one needless build.
    [ -z "$(find "$stamp" -cnewer "$binary" 2>/dev/null)" ] && [ -n "$(list_files_moved_in)" ]
}

# Prints the files that may have been restored after the binary was built, alone or with their
# directory.
list_files_moved_in() {
    find_sources -cnewer "$binary" ! -newer "$binary" -prune -exec find {} -type f \; \
        2>/dev/null
}

# Cargo goes by modification times, so it misses the change in `mv main.rs.bak main.rs`. This prints
# the files that may have changed without getting a new modification time.
list_restored_files() {
    if [ -s "$stamp" ]; then
        list_sources | LC_ALL=C comm -23 - "$stamp" | while read -r _ _ file; do
            find "$file" ! -newer "$stamp"
        done
    fi

    # A failed build, or a `cargo build` by hand, may have compiled other contents than the stamp
    # lists.
    list_files_moved_in
}

if [ -x "$binary" ] && [ -e "$stamp" ]; then
    has_source_changed || exit 0

    echo "Compiling $program again, because its source has changed" >&2
    advice="Correct the errors above, and try again"

    restored_files=$(list_restored_files)
    if [ -n "$restored_files" ]; then
        printf '%s\n' "$restored_files" | tr '\n' '\0' | xargs -0 touch -c

        # The stamp's time is rounded down to a whole second. Wait, or the files that were just
        # touched would be newer than the stamp, and the next start would build again.
        sleep 1
    fi
else
    echo "Compiling $program. $duration. While you wait," \
        "read src/book/chapters/01_why_keep_copies.md, the first chapter of the course" >&2
    advice="It needs Rust 1.100 or later (https://rustup.rs) and a C linker"
    advice="$advice (apt install build-essential; on macOS, xcode-select --install)"
fi

# Take the time before the build, so that a file that is edited during it triggers another build.
started_at=$(date -u +%Y%m%d%H%M.%S)
sources=$(list_sources)
source_inodes=$(list_inodes)

# rustup installs cargo here, but the directory is not in PATH until the next login.
PATH=$PATH:$HOME/.cargo/bin

# Cargo looks for a workspace in the directories above, and refuses to build if it finds one that
# does not list this package. Its search ends at a directory target/package, so build through a link
# in there.
manifest=Cargo.toml
above=$(pwd -P)
while [ "$above" != "$(dirname "$above")" ]; do
    above=$(dirname "$above")
    if [ -e "$above/Cargo.toml" ]; then
        mkdir -p target/package && ln -sfn "$PWD" target/package/kvstore || exit
        manifest=target/package/kvstore/Cargo.toml
        break
    fi
done

# Cargo still prints its progress and errors as text. The JSON lists the files that it has built.
if ! report=$(cargo build --release --bin "$program" --manifest-path "$manifest" --target-dir target \
    --message-format json-render-diagnostics); then
    echo "The build failed. $advice" >&2
    exit 1
fi

# If Cargo's `build.target` is set, the new program is in target/TRIPLE/release, and $binary is old
# or missing. Replace it by renaming, because a running server may be using the old file.
triple=$(printf '%s\n' "$report" |
    sed -n 's|.*"executable":".*/target/\([^/"]*\)/release/'"$program"'".*|\1|p' | head -n 1)
# The pattern also matches the usual path if the checkout itself is named "target".
if [ -n "$triple" ] && [ "$triple" != target ]; then
    mkdir -p target/release || exit
    cp "target/$triple/release/$program" "$binary.$$" || exit
    mv -f "$binary.$$" "$binary" || exit
fi

# Replace the stamp by renaming, because another script may be reading it.
printf '%s\n' "$sources" >"$stamp.$$" || exit
TZ=UTC0 touch -t "$started_at" "$stamp.$$" || exit
mv -f "$stamp.$$" "$stamp" || exit
printf '%s\n' "$source_inodes" >"$inodes"
