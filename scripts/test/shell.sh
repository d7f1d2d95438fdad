# shellcheck shell=bash
# For test.sh: the step with the real GNU parallel, make and Snakemake on ciro-sh, and with the Makefiles of two projects.

SNAKEMAKE_VERSION=9.27.2
# The authors' archives in the source packages of Debian 12, as sha256sum lists them.
SHELL_SOURCES='164c7849653b80ae67bec4b7473b884bf5cc8d2dca05653475ec2ed27b9ebf61  lua5.4_5.4.4.orig.tar.gz
3bb6b7d6f30c591dd65aaaff1c8b7a5b94d81687998ca9400082c739a690436c  xxhash_0.8.1.orig.tar.gz'

step_remote_shell() {
  need_tools parallel make cc:gcc
  CIRO_TEST_SHELL_TOOLS=$(python_tools snakemake "snakemake==$SNAKEMAKE_VERSION") &&
    CIRO_TEST_SHELL_SOURCES=$(shell_sources) && given_or_debug_programs || return
  export CIRO_TEST_SHELL_TOOLS CIRO_TEST_SHELL_SOURCES
  scripts/python.sh test -k test_a_real_tool
}

# Prints the directory in the cache with those archives, and fetches them if they are missing.
shell_sources() {
  local home
  home=$(cache_dir)/shell-sources
  mkdir -p "$home" || return
  (
    flock 8 && cd "$home" || exit
    sha256sum --check --status <<<"$SHELL_SOURCES" 2>/dev/null && exit 0
    step "fetching the sources of Lua and xxHash into $home"
    fetch_debian_sources lua5.4 xxhash && sha256sum --check --quiet <<<"$SHELL_SOURCES"
  ) 8>"$home.lock" >&2 || { warn "could not fetch the sources of Lua and xxHash from a mirror of Debian 12"; return 1; }
  printf '%s' "$home"
}

# fetch_debian_sources PACKAGE...: from this machine's mirror into the working directory. Apt gets lists of its own
# for that, so its settings stay as they are, and the machine may have another release.
fetch_debian_sources() {
  local -a mirror=(apt-get indextargets --no-release-info --format "deb-src \$(REPO_URI) bookworm main" 'Component: main')
  local -a apt=(apt-get -qq -o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o Dir::Etc::SourceParts=-
    -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt" -o "APT::Sandbox::User=$(id -un)")
  mkdir -p apt/lists/partial && "${mirror[@]}" | grep -m 1 '/debian/ ' >apt/sources.list
  "${apt[@]}" update && "${apt[@]}" source --download-only --tar-only "$@" && rm -r apt
}
