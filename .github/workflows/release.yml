name: Release

# A tag is built, tested and published. A manual run does everything but publish.
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  source:
    name: The sdist, and a wheel without kernels
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7.1.0
        with:
          python-version: "3.13"
      - run: python -m pip install build -c constraints.txt
      - run: python -m build
        env:
          REVSTORE_KERNELS: "0"
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: |
          test -f "dist/revstore-${GITHUB_REF_NAME#v}.tar.gz" || {
            echo "::error::The tag $GITHUB_REF_NAME is not the version in core/revstore/version.py."
            exit 1
          }
      - uses: actions/upload-artifact@v7.0.2
        with:
          name: dist-source
          path: dist
          if-no-files-found: error

  portable:
    name: Try the wheel without kernels on ${{ matrix.os }}
    needs: source
    runs-on: ${{ matrix.os }}
    timeout-minutes: 15
    strategy:
      matrix:
        include:
          - os: ubuntu-24.04
            code: import revstore; store = revstore.open('data'); store.put('a', 'b'); store.close()
          - os: windows-2025
            code: from revstore import connect
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/setup-python@v7.1.0
        with:
          python-version: "3.13"
      - uses: actions/download-artifact@v8.0.2
        with:
          name: dist-source
          path: dist
      - run: python -m pip install dist/*-py3-none-any.whl
      - run: revstore version && revstore ctl --help && python -c "$CODE"
        env:
          CODE: ${{ matrix.code }}

  wheels:
    name: Wheels with kernels on ${{ matrix.os }}
    needs: source
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    strategy:
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    steps:
      - uses: actions/download-artifact@v8.0.2
        with:
          name: dist-source
          path: dist
      - name: Unpack the sdist, so that the wheels prove it complete
        run: tar -xzf dist/*.tar.gz --strip-components=1
      # pyproject.toml has the settings, which require the kernels and test each wheel.
      - uses: pypa/cibuildwheel@v4.4.0
      - uses: actions/upload-artifact@v7.0.2
        with:
          name: dist-${{ matrix.os }}
          path: wheelhouse/*.whl
          if-no-files-found: error

  image:
    name: The image and the chart on ${{ matrix.os }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    strategy:
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v7.0.1
        with:
          persist-credentials: false
      - run: docker build -f examples/deploy/Dockerfile -t revstore:local .
      - name: Check that the image serves, and has what the chart's options need
        run: |
          docker run -d --pull never --read-only --tmpfs /tmp --name revstore revstore:local
          docker exec revstore revstore ctl put greeting hello --dial-timeout 60s
          docker exec revstore python -c "import jwt, obstore, psycopg, pyrage, rocksdict"
      - run: mkdir deploy && docker save -o deploy/image.tar revstore:local
      - if: matrix.os == 'ubuntu-24.04'
        run: helm package examples/deploy/chart --destination deploy
      - uses: actions/upload-artifact@v7.0.2
        with:
          name: deploy-${{ matrix.os }}
          path: deploy
          if-no-files-found: error

  publish:
    name: Publish to PyPI
    if: github.event_name == 'push'
    needs: [test, portable, wheels, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi
    permissions:
      id-token: write # for trusted publishing
    steps:
      - uses: actions/download-artifact@v8.0.2
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@v1.14.3
