"""Runs the named tests, or all of this directory, against the installed wheel."""

import faulthandler
import sys
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
faulthandler.dump_traceback_later(900, exit=True)
unittest.main(None, argv=[sys.argv[0], *(sys.argv[1:] or ["discover", "-v", "-s", str(HERE)])])
