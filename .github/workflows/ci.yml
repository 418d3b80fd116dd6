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
      volumes:
        - /mnt/pliantdb:/cache
        - /lib/modules:/lib/modules:ro
        # On GitHub's own runners, the setup action empties these to free disk space.
        - /usr/local/lib/android:/unused/android
        - /usr/local/.ghcup:/unused/ghcup
        - /usr/share/dotnet:/unused/dotnet
        - /usr/share/swift:/unused/swift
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
      # The gate covers the prebuilt Kubernetes, which is older.
      - run: PLIANT_KUBERNETES=source e2e/test --all
      - if: ${{ !cancelled() }}
        run: PLIANT_KUBERNETES=source .ci/go

  # GitHub's runners use cgroup v2.
  demo:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ${{ vars.RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 90
    container: *container
    steps:
      - *checkout
      - uses: ./.github/actions/setup
      - run: e2e/up --demo && e2e/down
      - run: e2e/testbed/selftest

  local-cluster:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-24.04, context: kind-kind, engine: docker}
          - {runner: ubuntu-24.04, context: kind-kind, engine: podman}
          - {runner: ubuntu-24.04-arm, context: kind-kind, engine: docker}
          - {runner: ubuntu-24.04, context: minikube, engine: docker}
          - {runner: ubuntu-24.04, context: k3d-k3s-default, engine: docker}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    env:
      PLIANT_CACHE: /tmp/pliantdb
      CONTEXT: ${{ matrix.context }}
      PLIANT_ENGINE: ${{ matrix.engine }}
      # Only the build uses Podman. Rootless kind would need cgroup delegation.
      KIND_EXPERIMENTAL_PROVIDER: docker
    steps:
      - *checkout
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - uses: azure/setup-helm@v4
      - uses: azure/setup-kubectl@v4
      - name: Create the cluster
        run: |
          case $CONTEXT in
            kind-*) go install sigs.k8s.io/kind@v0.30.0 && kind create cluster --wait 5m ;;
            k3d-*) go install github.com/k3d-io/k3d/v5@v5.8.3 && k3d cluster create --image rancher/k3s:v1.31.5-k3s1 ;;
            minikube) minikube start --driver docker ;;
          esac
      - run: e2e/up --demo --context "$CONTEXT"
      - run: e2e/down --context "$CONTEXT"

  containers:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - *checkout
      - name: Run the commands of the manual
        run: |
          awk '/^```/ { code = /sh$/; next } code' docs/self-hosted/containers.md >"$RUNNER_TEMP/commands"
          bash -euo pipefail "$RUNNER_TEMP/commands"

  getting-started:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - *checkout
      - if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install -y g++ make libclang-dev
      - if: runner.os == 'macOS'
        run: brew install bash && e2e/up-test/run
      - if: runner.os == 'macOS'
        working-directory: ${{ runner.temp }}
        run: |
          curl --fail --location --output protoc.zip \
            https://github.com/protocolbuffers/protobuf/releases/download/v21.12/protoc-21.12-osx-aarch_64.zip
          unzip -q protoc.zip -d protoc
          echo "PROTOC=$PWD/protoc/bin/protoc" >>"$GITHUB_ENV"
      - run: |
          rustup toolchain install 1.95 --profile minimal
          cargo +1.95 install --locked --path database-node/server --features functions
          cargo +1.95 install --locked --path operator/kubectl
      - name: Store a document and read it
        run: |
          pliant-node serve --data "$RUNNER_TEMP/data" &
          curl --fail --retry 30 --retry-connrefused --retry-delay 1 http://127.0.0.1:6483/readyz
          curl --fail -X PUT --json '{"name": "Ada"}' http://127.0.0.1:6480/v1/default/people/ada
          curl --fail http://127.0.0.1:6480/v1/default/people/ada | grep Ada
          kill $!

  release:
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: gate
    strategy:
      matrix:
        include:
          - architecture: amd64
            runner: ${{ vars.RUNNER || 'ubuntu-24.04' }}
          - architecture: arm64
            runner: ${{ vars.ARM_RUNNER || 'ubuntu-24.04-arm' }}
    runs-on: ${{ matrix.runner }}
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
          REGISTRY: ${{ vars.REGISTRY }}
        run: |
          e2e/release --multi-arch --out target/dist --registry "${REGISTRY:?set this repository variable to your registry}" \
            --url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - run: e2e/check-release --from target/dist
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.architecture }}
          path: target/dist

  # Only the following job gets credentials. It compiles nothing, so no dependency's build script can read them.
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
          pattern: release-*
          path: target/parts
      - run: e2e/merge-releases target/dist target/parts/release-*
      - name: Push the images
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: |
          buildah login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}" <<<"$REGISTRY_TOKEN"
          for program in pliant-operator pliant-node; do
            buildah manifest create "$program"
            for archive in target/dist/"$program"-*.oci.tar; do
              buildah manifest add "$program" "oci-archive:$archive"
            done
            buildah manifest push --all --rm "$program" "docker://$REGISTRY/$program:${GITHUB_REF_NAME#v}"
          done
      - name: Create the GitHub release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/dist/RELEASE-NOTES.md target/dist/*
