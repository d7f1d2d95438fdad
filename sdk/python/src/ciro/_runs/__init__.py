"""Runs: one command in a copy of the project, on one worker. `launch.py` begins one, and `ending.py` ends it."""
