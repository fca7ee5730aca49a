# A GitHub Actions workflow. For a tag such as v0.1.4, it builds the packages and the container images, and attaches them
# to a draft release. It publishes nothing to a registry. To enable it, copy it to .github/workflows/.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: cargo install --locked cargo-deny@0.19.0
      - name: Check the dependencies for known vulnerabilities and unknown sources
        run: cargo deny --locked check --config deploy/packaging/deny.toml advisories sources

  packages:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    # If a macOS build fails, the release lacks only that platform's packages.
    continue-on-error: ${{ startsWith(matrix.runner, 'macos') }}
    timeout-minutes: 150
    env:
      RUSTUP_TOOLCHAIN: 1.95.0
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - uses: actions/checkout@v5
      - name: Check that the tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - if: runner.os == 'Linux'
        uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - if: runner.os == 'Linux'
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The long steps have their own limits, because the job's limit would cancel it instead of failing it.
      - run: deploy/package
        timeout-minutes: 120
      - name: Carry a message through the wheel
        timeout-minutes: 10
        run: |
          python3 -m venv target/wheel
          target/wheel/bin/pip install target/dist/*.whl pika==1.4.4
          FRAMEGATE_BIN=target/wheel/bin/framegate \
            tests/interop/lib/with-server target/wheel/bin/python tests/interop/lib/amqp_to_sse.py
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: target/dist/framegate*

  image:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - name: Build the image
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build -f deploy/Dockerfile -t "framegate:$version" .
          docker run --rm --pull never "framegate:$version" --version
          docker save "framegate:$version" | gzip >"framegate-image-$version-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: framegate-image-*

  release:
    needs: [audit, packages, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          path: artifacts
      - name: Write one npm launcher and one list of checksums for all platforms
        run: |
          mkdir dist
          for folder in artifacts/*; do cp "$folder"/* dist; done
          tar -xzf dist/framegate-linux-x64-*.tgz package/THIRD-PARTY-NOTICES.txt
          python3 deploy/packaging/build_npm.py dist "${GITHUB_REF_NAME#v}" package/THIRD-PARTY-NOTICES.txt
          cd dist
          sha256sum framegate* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --notes "See CHANGELOG.md."
        env:
          GH_TOKEN: ${{ github.token }}
