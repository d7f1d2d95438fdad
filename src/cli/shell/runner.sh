# shellcheck shell=sh
# Runs on the worker, after a definition of the function `line`. $1/tree has the client's files, and $2 gets the result:
#
#   status, stdout   of the line
#   tree             all directories, and the files that the line has written
#   kept             the files that it has left alone, one on each line
#   others           links, pipes and the like, which cannot be sent back

# untouched [!]: the digest and the name of each file that still has the time it was given, and is [not] executable.
untouched() { find . -type f ! -newer "$work/stamp" "$@" -perm -100 -exec md5sum {} +; }
all_untouched() { untouched | sed 's/^/x/' && untouched ! | sed 's/^/-/'; }

note_files() {
  touch -t 200001020000 "$work/stamp" && find . -type f -exec touch -t 200001010000 {} + && all_untouched >"$work/before"
}

# A file that `mv` has put in the place of another has an old time, but another digest.
drop_untouched() {
  all_untouched | LC_ALL=C sort "$work/before" - | LC_ALL=C uniq -d | LC_ALL=C sed -n 's/^.[0-9a-f]\{32\}  //p' >"$result/kept" &&
    tr '\n' '\0' <"$result/kept" | xargs -0 rm -f
}

# Each program that starts here delays the line, so one without files is spared their comparison.
run() {
  if [ -d "$work/tree" ]; then
    has_files=yes && cd "$work/tree" && note_files || exit
  else
    has_files=no && mkdir -p "$work/tree" && cd "$work/tree" && : >"$result/kept" || exit
  fi
  { line </dev/null; echo $? >"$result/status"; } | cat >"$result/stdout" || exit
  read -r status <"$result/status" && [ "$status" = 0 ] || exit 0
  [ "$has_files" = no ] || drop_untouched || exit
  find . ! -type f ! -type d >"$result/others" && cd "$work" && mv tree "$result"
}

work=$1 result=$2
run
