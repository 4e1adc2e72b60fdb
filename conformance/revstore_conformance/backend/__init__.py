"""Backend checks: the ``check_`` functions of the modules that ``suite`` lists."""
