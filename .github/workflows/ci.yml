name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95.0-bookworm
      # The tests create namespaces, mounts and loop devices, and load eBPF programs.
      options: --privileged --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The tests build earlier releases from the history.
          fetch-depth: 0
      # This is the oldest supported Rust. Without the pin, a new lint could fail an unrelated change.
      - name: Select the toolchain
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup override set 1.95.0
          rustup component add clippy rustfmt
      # xtask keeps the builds of third-party crates in `dwcp-builds`, and those of releases in `dwcp-releases`; see docs/testing.md.
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/dwcp-builds
            ~/.cache/dwcp-releases
            /usr/local/cargo/registry/cache
          key: test-1.95.0-${{ hashFiles('Cargo.*', '*/Cargo.lock', 'xtask/src/released.rs') }}
      - name: Test a change
        if: github.event_name == 'push' || github.event_name == 'pull_request'
        # This is twice the time with an empty cache in docs/benchmarks/build.md.
        timeout-minutes: 80
        run: .ci/run
      - name: Run every check
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: cargo xtask test --all
      - name: Keep the logs of a failed run
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs
          path: |
            target/test-logs
            target/*.log
