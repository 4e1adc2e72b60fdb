"""Fails if the release exists, and admits more clients than the default policy would."""

import os
import sys

service_variable, refusal = sys.argv[1:]
if service_variable in os.environ and "ADMITS_ONLY_LABELED_PODS" not in os.environ:
    sys.exit(refusal)
