#!/bin/sh
# Builds target/release/kvstore for run_server.sh and run_client.sh, unless it is up to date.
CDPATH='' cd "$(dirname "$0")/../.." || exit

# The modification time of this file is the time at which the last successful build began.
stamp=target/last_compiled
binary=target/release/kvstore

if [ -x "$binary" ] && [ -e "$stamp" ]; then
    [ -n "$(find src Cargo.* -newer "$stamp")" ] || exit 0

    echo "Compiling kvstore again, because its source has changed" >&2
    advice="Correct the errors above, and try again"
else
    echo "Compiling kvstore. The first build takes one to three minutes. While you wait," \
        "read src/book/chapters/01_why_keep_copies.md, the first chapter of the course" >&2
    advice="It needs Rust 1.89 or later (https://rustup.rs) and a C linker"
    advice="$advice (apt install build-essential; on macOS, xcode-select --install)"
fi

# Take the time before the build, so that a file that is edited during it triggers another build.
started_at=$(date -u +%Y%m%d%H%M.%S)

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
if ! report=$(cargo build --release --manifest-path "$manifest" --target-dir target \
    --message-format json-render-diagnostics); then
    echo "The build failed. $advice" >&2
    exit 1
fi

# If Cargo's `build.target` is set, the new program is in target/TRIPLE/release, and $binary is old
# or missing. Replace it by renaming, because a running server may be using the old file.
triple=$(printf '%s\n' "$report" |
    sed -n 's|.*"executable":".*/target/\([^/"]*\)/release/kvstore".*|\1|p' | head -n 1)
# The pattern also matches the usual path if the checkout itself is named "target".
if [ -n "$triple" ] && [ "$triple" != target ]; then
    mkdir -p target/release || exit
    cp "target/$triple/release/kvstore" "$binary.$$" || exit
    mv -f "$binary.$$" "$binary" || exit
fi

TZ=UTC0 touch -t "$started_at" "$stamp"
