# shellcheck shell=bash
# For test.sh: the steps in which other people's code uses the Python package: libraries for pools, and Python for Windows.

POOL_PACKAGES=(joblib==1.6.0 scikit-learn==1.10.0 "dask[dataframe]==2027.1.0" pytest==9.2.0 onnxruntime==1.32.0 tokenizers==1.0.1 huggingface_hub==2.10.0)

step_pools() {
  local tools debian
  { [ -e /usr/lib/python3.11/test/test_concurrent_futures.py ] && /usr/bin/python3 -c 'import ensurepip'; } 2>/dev/null ||
    apt_install libpython3.11-testsuite python3-venv || skip "Debian 12's Python is missing: THE EXECUTOR WAS NOT CHECKED BY OTHERS" || return
  debian=$(PATH=/usr/bin:$PATH python_tools debian cloudpickle==3.1.3 "$ROOT/sdk/python") &&
    tools=$(python_tools pools "${POOL_PACKAGES[@]}" "$ROOT/sdk/python") && given_or_debug_programs || return
  export CIRO_TEST_POOL_PYTHON=$tools/python CIRO_TEST_DEBIAN_PYTHON=$debian/python
  scripts/python.sh test -k 'test_a_library or test_the_recipe or test_the_suite_of or 1000-50'
}

step_windows() {
  local home wine=/usr/lib/wine/wine64
  type -P micromamba >/dev/null && { [ -x "$wine" ] || apt_install wine64; } ||
    skip 'this needs Wine and micromamba: WINDOWS WAS NOT CHECKED' || return
  home=$(cache_dir)/windows
  export WINEPREFIX=$home/prefix WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml=' WINEPATH="Z:$home/python/Library/bin"
  trap '/usr/lib/wine/wineserver -k' EXIT
  [ -e "$home/complete" ] || install_windows_python "$home" "$wine" || return
  given_or_debug_programs && CIRO_TEST_WINDOWS_PYTHON="$wine $home/python/python.exe" scripts/python.sh test -k windows
}

# install_windows_python DIRECTORY WINE: with the package's dependencies. The tests take the package from its source.
install_windows_python() {
  local version tools
  need_tools ld:binutils
  version=$(python3 -c 'import sys; print("%d.%d" % sys.version_info[:2])') && tools=$(python_tools uv uv==0.14.1) && rm -rf "$1" &&
    micromamba create --quiet --yes --prefix "$1/python" --override-channels --channel conda-forge --platform win-64 "python=$version" &&
    "$tools/uv" pip install --quiet --target "$1/python/Lib/site-packages" --python-platform windows --python-version "$version" \
      --only-binary :all: --requirements sdk/python/pyproject.toml && "$2" wineboot -i && "$2" winecfg -v win10 || return
  # Python does without these two, which call functions that Wine 8 lacks.
  rm -f "$1/python/DLLs/_wmi.pyd"
  echo 'import _winapi; vars(_winapi).pop("CopyFile2", None)' >"$1/python/Lib/site-packages/wine.pth"
  # Programs in Rust, such as uv, import a function that Wine 8 lacks.
  printf 'LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$1/random.def" &&
    ld -m i386pep --dll -e 0 -o "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" "$1/random.def" && touch "$1/complete"
}
