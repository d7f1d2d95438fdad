"""The entry point of a run on a worker: `python ciro_runner.py FILES OUTPUTS <plan`.

It has the name and the place of the functions' runner, because the owners' job types name that file.
"""

import sys

if __name__ == "__main__":
    # As root, Python would write into the shared files, and the worker would unpack them again for each run.
    sys.dont_write_bytecode = True
    from _ciro_run.runner import main

    sys.exit(main(*sys.argv[1:]))
