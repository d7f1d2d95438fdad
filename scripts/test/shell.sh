# shellcheck shell=bash
# For test.sh: the step with the real GNU parallel, make and Snakemake on ciro-sh.

SNAKEMAKE_VERSION=9.13.4

step_remote_shell() {
  need_tools parallel make cc:gcc
  CIRO_TEST_SHELL_TOOLS=$(python_tools snakemake "snakemake==$SNAKEMAKE_VERSION") && given_or_debug_programs || return
  export CIRO_TEST_SHELL_TOOLS
  scripts/python.sh test -k test_a_real_tool
}
