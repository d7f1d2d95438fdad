"""The runner of a run. It needs only the standard library of Python 3.8, because it also runs in users' images."""
