# shellcheck shell=sh disable=SC2154
# Runs on the worker, after the definitions of `line`, `mode`, `phrases` and `comparable`. $1 may have files.tar, and $2
# gets the result:
#
#   status, stdout   of the line
#   read             exists if the line has read its standard input
#   missing          the lines of standard error that have one of the phrases
#   before, after    the type, mode, number of names, time, owner and inode of each entry
#   links            the name and the text of each link, each with a zero byte at its end
#   files            all directories, and the files with new bytes. After a failure, only the end of each
#
# The empty files .started and .ended show when the line ran, by the worker's clock.

list() { TZ=UTC0 find . -exec stat -c '%f %h %Y %u:%g %i %y|%n' {} +; }
digests() { find . -type f -exec sha256sum {} +; }

# Unless it runs as root, BusyBox ignores -p and applies the umask.
unpack() {
  (umask 0 && tar -xpof "$work/files.tar") 2>"$work/errors" || { cat "$work/errors" >&2; return 1; }
  list >"$result/before" && digests >"$work/digests"
}

# A file that the line writes must not look older than those that were sent.
# shellcheck disable=SC3013
start() {
  for _ in 1 2 3 4 5 6; do
    : >.started || return
    [ .newest -nt .started ] || return 0
    sleep 1
  done
  echo "ciro-sh: the worker's clock is behind that of the client" >&2
  return 1
}

# The line has read its input if the one byte in it is gone.
run_line() {
  echo | {
    (cd tree && line)
    echo $? >"$result/status"
    read -r _ || : >"$result/read"
  } 2>&1 >&3 3>&- | tee "$work/errors" >&2 3>&-
}

note_missing() {
  [ ! -s "$work/errors" ] || grep -aiF -e "$phrases" "$work/errors" | head -c 1000000 >"$result/missing"
}

note_links() {
  find . ! -type f ! -type d | sort | while IFS= read -r it; do printf '%s\0%s\0' "$it" "$(readlink "$it")"; done >"$result/links"
  find . ! -type f ! -type d -exec rm -f {} +
}

drop_unchanged() {
  digests | sort "$work/digests" - | uniq -d | sed -n 's/^[0-9a-f]\{64\}  //p' | tr '\n' '\0' | xargs -0 rm -f
}

# shellcheck disable=SC2016
keep_ends() {
  find . -type f -size +128 -exec sh -c 'for it; do tail -c 65536 "$it" >"$0" && mv -f "$0" "$it"; done' "$work/end" {} +
}

is_empty() {
  for entry in tree/* tree/.[!.]* tree/..?* [!t]*; do
    [ ! -e "$entry" ] && [ ! -L "$entry" ] || return 1
  done
}

collect() {
  list >"$result/after" && chmod -R u+rwX . && note_links || return
  [ ! -e "$work/digests" ] || drop_unchanged || return
  read -r status <"$result/status" || return
  [ "$status" = 0 ] || keep_ends || return
  cd "$work" && mv ciro-line "$result/files"
}

run() {
  # shellcheck disable=SC2174
  mkdir -p -m "$mode" "$work/ciro-line/tree" && cd "$work/ciro-line" || exit
  [ ! -e "$work/files.tar" ] || unpack || exit
  start || exit
  run_line 3>&1 | cat >"$result/stdout" || exit
  export LC_ALL=C
  : >.ended && note_missing
  # Each program that starts here delays the line, so one without files is spared the rest.
  if [ ! -e "$work/files.tar" ] && is_empty; then : >"$result/empty"; else collect; fi
  comparable
}

work=$1 result=$2
run
