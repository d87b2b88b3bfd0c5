#!/bin/sh
# Saves a backup in ~/kvstore/backups, named after the day of the week: see "One node for a side
# project" in src/book/manual/recipes.md.
set -e

# cron's PATH lacks the directories in which the program is installed.
PATH="$HOME/.cargo/bin:/usr/local/bin:$PATH"
cd ~/kvstore
trap 'rm -f backups/.new' EXIT

save() { kvstore export --password-file password "$@" > backups/.new; }

# If the export fails, as with a silent member, save the node's own copy under another name. If that
# fails too, or an export has no keys, save nothing.
suffix=
save || { suffix=.stale; save --stale; }
kvstore inspect backups/.new | grep -q . || { echo 'no keys, so no backup' >&2; exit 1; }
mv backups/.new "backups/$(date +%a)$suffix"

# A stale copy may lack keys, so it gets exit code 1 too.
test -z "$suffix"
