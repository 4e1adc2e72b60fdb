"""The multi-version store on top of any backend.

``store`` is its entrance. All folders build on the keyspaces in ``tables``, and reach the
backend through ``checked``.
"""
