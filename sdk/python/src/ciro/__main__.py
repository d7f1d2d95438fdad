"""`python -m ciro` is the command `ciro`."""

import sys

from ._command.main import main

if __name__ == "__main__":
    sys.exit(main())
