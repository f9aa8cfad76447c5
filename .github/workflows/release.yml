name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # GitHub allows no more for a hosted job.
    timeout-minutes: 360
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The tests build earlier releases from the history.
          fetch-depth: 0
      - name: Select the toolchain
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup override set 1.95.0
          rustup component add clippy rustfmt
      # Only the tests use the cache of ci.yml. The packages are built from source.
      - uses: actions/cache/restore@v4
        with:
          path: |
            ~/.cache/dwcp-builds
            ~/.cache/dwcp-releases
            /usr/local/cargo/registry/cache
          key: test-1.95.0-${{ hashFiles('Cargo.*', '*/Cargo.lock', 'xtask/src/released.rs') }}
      - name: Run every check
        run: cargo xtask test --all

  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # Debian 12 determines the oldest glibc on which the programs start.
    container:
      image: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Select the toolchain
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup override set 1.95.0
          rustup component add clippy rustfmt
      - name: Check the version, and extract its changelog
        run: |
          version=${GITHUB_REF_NAME#v}
          grep -Fx "version = \"$version\"" Cargo.toml
          awk -v version="$version" '/^## / { wanted = ($2 == version); next } wanted' CHANGELOG.md > notes.md
          test -s notes.md
      - name: Install the toolchains of the far-end programs
        run: cargo xtask setup --for all
      - name: Build the Debian package and the tarball
        run: |
          cargo xtask dist
          mkdir release
          cp notes.md target/dist/*.deb target/dist/*.tar.* release
          cd release
          sha256sum dwcp* > SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: release
          if-no-files-found: error

  draft:
    needs: [test, package]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dwcp* SHA256SUMS
