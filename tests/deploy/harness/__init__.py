"""What the tests of deploy/ are made of."""

import os
import pathlib
import sys

# What the suites share.
sys.path.append(str(pathlib.Path(__file__).resolve().parents[2]))

# `make test-full` sets this. Without it, tests use small counts.
FULL = os.environ.get("OTTLA_TEST_FULL") == "1"
