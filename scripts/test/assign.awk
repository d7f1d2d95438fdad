# Gives each Rust test its step.
#
#   awk -v steps='STEP...' -f assign.awk TABLE TESTS
#
# TABLE is tests/steps.txt. TESTS has the name of each test, and that of an ignored one again with a second word.
# Prints a line for each test: its step, `alone` or `together`, its program, and its name there. Fails for a test
# without a known step, and for a row without a test.

function complain(text) {
  print "tests/steps.txt has " text >"/dev/stderr"
  failed = 1
}

function first_row_for(name, row) {
  for (row = 1; row <= rows; row++) if (name ~ regex[row]) return row
  return 0
}

function assign(name, row, step, colons) {
  row = first_row_for(name)
  used[row] = 1
  step = (name in ignored) ? step_if_ignored[row] : usual_step[row]
  colons = index(name, "::")
  if (step != "" && index(" " steps " ", " " step " ")) print step, company[row], substr(name, 1, colons - 1), substr(name, colons + 2)
  else complain("no step for " name ((name in ignored) ? " (ignored)" : ""))
}

NR == FNR {
  if (NF == 0 || /^#/) next
  pattern[++rows] = $1
  regex[rows] = "^" $1 "$"
  gsub(/\*/, ".*", regex[rows])
  usual_step[rows] = $2
  step_if_ignored[rows] = $3
  company[rows] = ($4 == "alone") ? "alone" : "together"
  next
}

NF == 1 { names[++count] = $1 }
NF == 2 { ignored[$1] = 1 }

END {
  for (number = 1; number <= count; number++) assign(names[number])
  for (number = 1; number <= rows; number++) if (!(number in used)) complain("a row without a test: " pattern[number])
  exit failed
}
