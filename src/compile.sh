#!/bin/sh
# Builds a program for the two scripts, unless it is up to date: compile.sh kvstore | kvstore-first
CDPATH='' cd "$(dirname "$0")/.." || exit
program=$1 binary=target/release/$1 stamp=target/$1.built
case $program in
kvstore-first) folder=src/first features=--no-default-features duration="half a minute" ;;
*) folder=src/full features='' duration="one to three minutes" ;;
esac

# Cargo needs a tenth of a second to find nothing to do, which adds up in a loop of client calls.
if [ -x "$binary" ] && [ -e "$stamp" ]; then
    # Cargo goes by modification times, so it misses `mv node.rs.bak node.rs`. Look for a file that
    # has changed after a build (-cnewer), but seems older (! -newer). That build may be our last good
    # one (the stamp), one by hand (the binary), or one that failed (it has still changed target/).
    # BusyBox's find has no -cnewer, so there compare the modification (%Y) and change (%Z) times.
    restored=$(find src Cargo.toml Cargo.lock -cnewer "$stamp" ! -newer "$stamp" \
        -o -cnewer "$binary" ! -newer "$binary" -o -cnewer target ! -newer target 2>/dev/null ||
        find src Cargo.toml Cargo.lock -exec stat -c '%Y %Z' {} + |
        awk -v built="$(stat -c %Y "$stamp")" '$2 > built && $1 < $2')
    [ -z "$restored" ] || touch -c "$folder/main.rs" "$folder/lib.rs"
    [ -n "$(find src Cargo.toml Cargo.lock -newer "$stamp")" ] || exit 0
else
    echo "Compiling $program. The first build takes $duration." >&2
    echo "It needs Rust 1.100 or later (https://rustup.rs) and a C linker." >&2
fi

# The stamp gets the time of the build's start, so that an edit during the build causes another.
# Cargo must be the one to create target/, or it does not tell backup tools to skip that folder.
if [ -d target ]; then started=$stamp.$$ && touch "$started"; else started=$(mktemp); fi || exit
trap 'rm -f "$started"' EXIT INT
# rustup installs cargo here, but the directory is not in PATH until the next login.
PATH=$PATH:$HOME/.cargo/bin
cargo build --release --bin "$program" ${features:+"$features"} --target-dir target &&
    mv -f "$started" "$stamp"
