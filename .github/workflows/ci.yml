name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests need Debian 12's packages, and make namespaces and cgroups.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run
      - run: .ci/run long doc clippy
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: target/logs
