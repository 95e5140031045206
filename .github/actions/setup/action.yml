name: Set up
description: Installs the toolchains and prebuilt tools that the scripts in .ci use.

runs:
  using: composite
  steps:
    # The first command installs the version in rust-toolchain.toml. Fuzzing needs nightly.
    - run: rustup toolchain install && rustup toolchain install nightly --profile minimal
      shell: bash
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: "17"
    - uses: taiki-e/install-action@v2
      with:
        tool: cargo-deny
