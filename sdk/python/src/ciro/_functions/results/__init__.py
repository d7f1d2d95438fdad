"""Turns the answer of a worker, which may be a stranger's, into values, exceptions, and files."""
