name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  PLIANT_CACHE: /cache

defaults:
  run:
    shell: bash

jobs:
  gate:
    runs-on: ${{ vars.RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 150
    # The testbed needs Debian 12 and its own namespaces, and containerd cannot run on the container's overlay file system.
    container: &container
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns host
      volumes: ["/mnt/pliantdb:/cache", "/lib/modules:/lib/modules:ro"]
    steps:
      - &checkout
        uses: actions/checkout@v5
        with:
          # The compatibility tests build the first release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run

  all:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ${{ vars.RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 350
    container: *container
    steps:
      - *checkout
      - uses: ./.github/actions/setup
      - run: e2e/test --all

  release:
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: gate
    runs-on: ${{ vars.RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 240
    container: *container
    steps:
      - *checkout
      - uses: ./.github/actions/setup
      - name: Check that the tag names the version
        run: |
          . e2e/lib/log.sh && . e2e/lib/toolchain.sh
          [[ $GITHUB_REF_NAME == "v$(pliant_version)" ]] ||
            fail "the tag is $GITHUB_REF_NAME, but Cargo.toml has $(pliant_version): change one of them"
      - env:
          REGISTRY: ${{ vars.REGISTRY || 'docker.io/pliantdb' }}
        run: |
          e2e/release --out target/dist --registry "$REGISTRY" \
            --url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - run: e2e/check-release --from target/dist
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/dist

  # Only the following jobs get credentials. They compile nothing, so no dependency's build script can read them.
  publish:
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write
    steps:
      - *checkout
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: target/dist
      - name: Push the images
        env:
          REGISTRY: ${{ vars.REGISTRY || 'docker.io/pliantdb' }}
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: |
          skopeo login "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          for program in pliant-operator pliant-node; do
            skopeo copy "oci-archive:$(echo target/dist/"$program"-*.oci.tar)" \
              "docker://$REGISTRY/$program:${GITHUB_REF_NAME#v}"
          done
      - name: Create the GitHub release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/dist/RELEASE-NOTES.md target/dist/*

  crates:
    if: vars.PUBLISH_CRATES == 'true'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - *checkout
      - name: Publish the crates that an earlier attempt did not
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: |
          rustup toolchain install 1.95 --profile minimal
          packages=()
          for name in $(cargo +1.95 metadata --no-deps --format-version 1 | jq -r '.packages[] | select(.publish == null).name'); do
            cargo +1.95 info --quiet --registry crates-io "$name@${GITHUB_REF_NAME#v}" >/dev/null || packages+=("--package=$name")
          done
          ((${#packages[@]} == 0)) || cargo +1.95 publish --locked --no-verify "${packages[@]}"
