name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 3 * * 6"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The compiler that the lints and the PGO profile are for.
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/tools
      - run: .ci/run

  test-extra:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/tools
      - run: git config --global --add safe.directory '*'
      # Some of these tests mount file systems and create namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" make --keep-going test-extra

  package:
    if: startsWith(github.ref, 'refs/tags/')
    needs: test
    runs-on: ubuntu-24.04
    # The packages then also run on the oldest supported system.
    container: rust:1.100.1-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: make package
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: dist/
          if-no-files-found: error
