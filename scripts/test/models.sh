# shellcheck shell=bash
# For test.sh: the step with the real Ollama and LiteLLM. They run without a network.

OLLAMA_VERSION=0.24.0
# Some releases of LiteLLM were malicious, so keep this pin, and install only wheels.
LITELLM_VERSION=1.116.0

step_model_servers() {
  local prefix tools
  prefix=$(cache_dir)/ollama-$OLLAMA_VERSION
  unshare --net true 2>/dev/null && type -P micromamba >/dev/null ||
    skip 'this needs root and micromamba: OLLAMA AND LITELLM WERE NOT CHECKED' || return
  [ -x "$prefix/bin/ollama" ] ||
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "ollama=$OLLAMA_VERSION=cpu*" || return
  need_tools ip:iproute2
  tools=$(python_tools litellm "litellm[proxy]==$LITELLM_VERSION" --only-binary=:all:) && given_or_debug_programs || return
  export CIRO_TEST_OLLAMA=$prefix/bin/ollama CIRO_TEST_LITELLM=$tools/litellm
  # The first run installs the tests' own tools.
  scripts/python.sh test -k test_real_servers --collect-only >/dev/null &&
    unshare --net sh -c 'ip link set lo up && scripts/python.sh test -k test_real_servers'
}
