# shellcheck shell=sh disable=SC2154
# Precedes `runner.sh` if the cluster compares runs. It removes from the result what differs between two honest workers:
#
#   missing          is sorted, and has no path of the worker
#   before, after    are sorted, and have no inodes. The worker's user and group are 0, and all others 1. A time is a label
#                    before the year 1700: one for the whole run, and one for each time that was sent. A time that the
#                    line has chosen stays
#
# A line that has failed returns no files, since it may have stopped anywhere.

# shellcheck disable=SC2016
LABELS='
function label(number) { return sprintf("-9%09d", number) }
{
  place = substr($0, index($0, "|") + 1)
  time = $6 " " $7
  split($4, owner, ":")
}
place == "./.started" { started = time }
place == "./.ended" { ended = time }
place == "." { next }
{
  mode = $1; names = $2; seconds = $3; fraction = ""
  is_own = index(place, "./.") == 1
  if (is_own) mode = "81a4"
  if (mode ~ /^4/) names = 1
  if (is_own || mode ~ /^a/) seconds = label(0)
  else if (is_before && !(time in sent)) seconds = label(sent[time] = ++labels)
  else if (time in sent) seconds = label(sent[time])
  else if (started <= time && time <= ended) seconds = label(0)
  else fraction = " " $7
  print mode, names, seconds, (owner[1] != user) ":" (owner[2] != group), 0 fraction "|" place >to
}'

comparable() {
  cd "$result" || return
  [ ! -e missing ] || sed "s|[^ '\"]*/ciro-line/tree/|/ciro-line/tree/|g" missing | sort -u -o missing || return
  read -r status <status || return
  [ "$status" = 0 ] || rm -rf before after links files empty || return
  [ -e after ] || return 0
  : >>before && sort -t '|' -k 2 before >"$work/before" && sort -t '|' -k 2 after >"$work/after" || return
  awk "$LABELS" user="$(stat -c %u files/.ended)" group="$(stat -c %g files/.ended)" \
    is_before=1 to=before "$work/before" is_before=0 to=after "$work/after"
}
