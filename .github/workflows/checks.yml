# Formatting, clippy, the conventions and `cargo test` report first. Then .ci/run follows. These two jobs
# deny warnings, so they use one version of Rust. The weekly run also tries the newest. It gives each
# slow step a job of its own, so that each has its own time limit.
name: checks
on:
  # A branch with a pull request would otherwise be checked twice.
  push:
    branches: [main]
    tags: ["**"]
  pull_request:
  workflow_dispatch:
  schedule:
    - cron: "17 3 * * 1"
permissions:
  contents: read
concurrency:
  # A push cancels the run of the previous push. The weekly run is on the same branch, so the event
  # is part of the group's name.
  group: checks-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  quick:
    strategy:
      fail-fast: false
      matrix:
        rust: ${{ fromJSON(github.event_name == 'schedule' && '["1.100.1", "stable"]' || '["1.100.1"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      RUSTUP_TOOLCHAIN: ${{ matrix.rust }}
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --no-self-update --profile minimal -c rustfmt -c clippy
      - run: .ci/run rust lints conventions
      # With CI=true, a test fails if it has to skip a check. The job `checks` has what those tests need.
      - run: env -u CI cargo test --locked --no-fail-fast

  # Lists the arguments of .ci/run, one for each job of `checks`. The first is `release` for a tag and
  # once a week, and otherwise empty. The slow steps come from the script itself, so a new one cannot
  # be left out.
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        run: |
          first=
          slow=
          if [ "$GITHUB_REF_TYPE" = tag ]; then first=release; fi
          if [ "$GITHUB_EVENT_NAME" = schedule ]; then first=release slow=$(.ci/run --list-slow); fi
          steps=$(jq --null-input --compact-output --arg first "$first" --arg slow "$slow" '[$first] + ($slow | split("\n"))')
          echo "steps=$steps" >>"$GITHUB_OUTPUT"

  checks:
    name: ${{ matrix.step || 'checks' }}
    needs: [quick, plan]
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.plan.outputs.steps) }}
    # A warning from the newest Rust must not cancel the slow checks.
    if: success() || (github.event_name == 'schedule' && !cancelled())
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.step && 300 || 90 }}
    container:
      # The tests are written for the versions of the Redis tools in Debian 12.
      image: rust:1.100.1-bookworm
      # The tests create network namespaces and cut the links between them.
      options: --privileged
    steps:
      # Without git, the checkout action downloads an archive, and .ci/bare has nothing to clone.
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends git
      - uses: actions/checkout@v5
        with:
          # Some checks build earlier versions.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # When .ci/bare clones the checkout, Git checks the owner of this path instead.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE/.git"
      - run: rustup component add rustfmt clippy
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/cache@v5
        with:
          # The image sets CARGO_HOME to /usr/local/cargo.
          path: |
            /usr/local/cargo/registry
            target/clients
          key: checks-${{ matrix.step }}-${{ hashFiles('Cargo.lock', 'tests/common/clients/.fred/Cargo.lock', '.ci/run') }}
          restore-keys: checks-${{ matrix.step }}-
      - run: .ci/run ${{ matrix.step }}
      - uses: actions/upload-artifact@v6
        if: matrix.step == '' || matrix.step == 'release'
        with:
          name: book
          path: target/book/html
          if-no-files-found: error

  # Nothing has run on these two systems, so their jobs do not block a change.
  macos:
    continue-on-error: true
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.100.1
      # With CI=true, a test fails if it has to skip a check, and some checks need Linux.
      - run: env -u CI cargo test --locked --no-fail-fast

  windows:
    continue-on-error: true
    runs-on: windows-latest
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.100.1
      - run: cargo build --locked --bins --examples
      - run: rustc --edition 2024 --out-dir target tests/exercises/judge.rs
      - run: "cargo test --locked --lib -- platform:: server::transport::"
      - run: tests/common/scripts/smoke.sh target/debug/kvstore.exe
