"""Python functions as jobs. All of it is in the client: a worker only runs `runner.py`, in an image or as a command."""
