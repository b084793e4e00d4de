# Builds the files of `make dist` for each system, and keeps them with the run. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel, windows-2025]
        parts: [program wheel c]
        include:
          - { os: ubuntu-24.04, parts: npm }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - if: runner.os == 'Linux'
        run: .ci/install python dist
      - if: runner.os != 'Linux'
        run: pip install "$(grep -o 'maturin==[0-9.]*' .ci/install)"
      - if: matrix.parts == 'npm'
        uses: actions/setup-node@v6
        with:
          node-version: 26
      - if: matrix.parts == 'npm'
        run: rustup target add wasm32-unknown-unknown && sudo apt-get update && sudo apt-get install -y clang llvm
      - run: .ci/dist ${{ matrix.parts }}
      - uses: actions/upload-artifact@v7
        with:
          name: part-${{ strategy.job-index }}
          path: |
            target/artifacts
            !target/artifacts/SHA256SUMS

  collect:
    needs: build
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: part-*
          merge-multiple: true
      - run: files=(*) && sha256sum "${files[@]}" >SHA256SUMS
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: .
