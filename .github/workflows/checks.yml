name: checks

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *" # every group, each night
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.ref }}-${{ github.event_name }}
  cancel-in-progress: true

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    env:
      WHICH: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '--all' || '' }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests/released runs the earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - name: Make room for three copies of torch
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Run .ci/run on Debian 12
        # The tests create network namespaces and start SLURM, which needs --privileged.
        run: >
          docker run --rm --init --privileged --shm-size 2g --env CI --env WHICH
          --volume "$PWD:/source:ro" --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro"
          python:3.15-bookworm sh -c 'cp -R /source /distsgd && /distsgd/.ci/run $WHICH'
