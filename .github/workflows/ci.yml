name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  verify:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part: [lints, tests, simulation, upgrade]
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # .ci/run installs Debian's packages, and makes network namespaces as root.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade test builds the newest release
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      # The image keeps cargo's downloads in /usr/local/cargo. This file is in the key because it
      # names the compiler. Without `restore-keys`, old builds cannot pile up in the cache.
      - uses: actions/cache@v6
        with:
          path: |
            /usr/local/cargo/registry
            target
          key: cargo-${{ matrix.part }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/shared-build', '.ci/rustc', '.github/workflows/ci.yml') }}
      - run: .ci/run ${{ matrix.part }}

  # The two commands that the README gives to a new user, with the latest stable Rust.
  readme:
    name: readme on ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup update stable
      - run: cargo run -p quorate-replicas --profile demo
      - run: cargo test --locked

  windows:
    name: cargo check for Windows
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - run: rustup update stable
      - run: .ci/platforms windows
