on: [push, pull_request]
permissions:
  contents: read
jobs:
  conformance:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7.1.0
        with:
          python-version: "3.13"
      - run: pip install -e '.[test]'
      - name: Check that revstore has a source
        run: |
          command -v revstore || {
            echo "::error::revstore is not on PyPI. Name its source in the 'test' extra of pyproject.toml."
            exit 1
          }
      - run: revstore conformance run validjson --report report
      - uses: actions/upload-artifact@v7.0.2
        if: always()
        with:
          name: conformance
          path: report
