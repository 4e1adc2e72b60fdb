"""Forms of the API that earlier releases had; ``docs/upgrading.md`` lists them.

Each one is translated to today's form and emits a DeprecationWarning. They are attached
at run time, so type checkers and signatures show only today's API. This package imports
none of the classes that it extends.
"""
