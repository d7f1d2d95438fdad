# A kept process for tests. The input of a job is a line for this shell, and $n counts the jobs.
n=0 out=$(mktemp)
while read -r mark size; do
  while read -r line && [ -n "$line" ]; do export "${line?}"; done
  input=$(dd bs=1 count="$size" 2>/dev/null) n=$((n + 1))
  echo "$mark"
  eval "$input" >"$out" </dev/null
  echo "$? $(wc -c <"$out")"
  cat "$out"
  echo "$mark" >&2
done
