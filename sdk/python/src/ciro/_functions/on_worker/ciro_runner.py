"""The entry point on a worker: `python ciro_runner.py FILES OUTPUTS <payload`.

This directory goes among a function's packages, so nothing in it can import the client.
"""

import sys

if __name__ == "__main__":
    from _ciro.runner import main

    main(*sys.argv[1:])
