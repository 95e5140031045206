# The steps are in config/release, so that they also run on a maintainer's machine. See docs/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]
  # A rehearsal: it builds all files, and publishes nothing.
  workflow_dispatch:

permissions:
  contents: read

concurrency: release

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: config/release check "$TAG"
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
      - run: rustup toolchain install && config/release crates --dry-run

  build:
    needs: check
    # Profile-guided optimisation runs the program, so each architecture needs its own machine.
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # Debian keeps the sources of the libraries in its static programs. buildah needs the privileges.
    container:
      image: rust:1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          sed -i 's/^Types: deb$/Types: deb deb-src/' /etc/apt/sources.list.d/debian.sources
          apt-get update
          apt-get install -y --no-install-recommends bash-static binutils buildah busybox-static ca-certificates jq musl-tools
          rustup toolchain install
          rustup target add "$(uname -m)-unknown-linux-musl"
          rustup component add llvm-tools
          cargo install --locked cargo-auditable
      - run: config/release build
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ runner.arch }}
          path: target/dist

  assemble:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - uses: taiki-e/install-action@v2
        with:
          tool: mdbook,syft
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          path: target
      - run: config/release assemble target/dist-*
      - uses: actions/upload-artifact@v4
        with:
          name: publish
          path: target/publish
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/publish/book

  publish:
    if: github.event_name == 'push'
    needs: assemble
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: publish
          path: target/publish
      - name: Log in to the registry
        run: |
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - run: config/release push
      - uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: target/publish/DIGESTS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: target/publish/files/*
      - run: config/release announce

  crates:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install
      # The job `check` has built the crates. Without a build, no dependency can read the token.
      - run: config/release crates --no-verify
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

  book:
    if: ${{ !contains(github.ref_name, '-') }}
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      id-token: write
      pages: write
    environment: github-pages
    steps:
      - uses: actions/deploy-pages@v4
