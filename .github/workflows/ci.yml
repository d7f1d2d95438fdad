# Runs .ci/run on Debian 12. This file is checked with actionlint, but it has never run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: rust:1.100-bookworm
      # Some tests mount a small file system to fill it.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Restore the compiled libraries
        uses: actions/cache@v4
        with:
          path: ~/.cache/ciro/libraries
          key: libraries-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      - run: .ci/run
      - name: Keep the log of a failed run
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-log
          path: run/test.log
