name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # ./x installs Debian 12 packages. The test hosts need namespaces, cgroups and BPF, and their overlay mounts
    # cannot be on the container's own overlay.
    container: &debian
      image: rust:1.100-bookworm
      options: --privileged --init --volume /tmp --volume /var/tmp
    steps:
      - &checkout
        uses: actions/checkout@v5
        with:
          # Scenarios build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - &trust
        name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - &micromamba
        uses: mamba-org/setup-micromamba@v2
      - run: .ci/run

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1.100-bookworm
    steps:
      - *checkout
      - *micromamba
      - run: ./x advisories

  site:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - *checkout
      - *micromamba
      - run: ./x docs
        env:
          GATEHOUSE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.sha }}
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/site

  publish:
    if: github.event_name == 'push'
    needs: site
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4

  scenarios:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - *checkout
      - id: list
        run: echo "names=$(./x test long --list | jq -cnR '[inputs]')" >>"$GITHUB_OUTPUT"

  long:
    needs: scenarios
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: *debian
    strategy:
      fail-fast: false
      matrix:
        scenario: ${{ fromJSON(needs.scenarios.outputs.names) }}
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: ./x test long ${{ matrix.scenario }}
        env:
          GATEHOUSE_FIRST_SEED: ${{ github.run_number }}0000

  official-bundle:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: *debian
    strategy:
      fail-fast: false
      matrix:
        kubernetes: ["1.35", "1.36", "1.37"]
    steps:
      - *checkout
      - *trust
      - *micromamba
      - name: Build the three binaries
        run: "./x test docs references::"
      - name: Create a bundle of the upstream releases
        run: |
          target/debug/provisioner bundle create --kubernetes ${{ matrix.kubernetes }} --with linkerd=default --output target/official.tar
          echo "GATEHOUSE_TEST_BUNDLE=$PWD/target/official.tar" >>"$GITHUB_ENV"
      - run: ./x test clusters
      - run: ./x test long single cluster::addons cluster::ingress restored

  published-image:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - user: debian
            image: https://cloud.debian.org/images/cloud/trixie/latest/debian-13-generic-amd64.qcow2
          - user: ubuntu
            image: https://cloud-images.ubuntu.com/releases/noble/release/ubuntu-24.04-server-cloudimg-amd64.img
    steps:
      - *checkout
      - run: rustup update stable
      - run: cargo build --locked --bin provisioner --bin provisioner-agent --bin router --bin nodeguard
      - run: sudo apt-get update && sudo apt-get install -y libvirt-daemon-system qemu-system-x86 virtinst xorriso
      - run: sudo tests/host/published_image.sh ${{ matrix.image }} ${{ matrix.user }} target/debug

  debian-12:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: *debian
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: GATEHOUSE_HOST_RELEASE=bookworm ./x test long tutorial single

  # The test hosts are x86-64, so only the unit tests and the downloads are covered.
  arm64:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    container: rust:1.100-bookworm
    steps:
      - *checkout
      - *trust
      - run: cargo test --locked --workspace --lib
      - run: cargo build --locked --bin provisioner --bin provisioner-agent --bin router --bin nodeguard
      - run: target/debug/provisioner bundle create --kubernetes 1.37 --output target/official.tar
