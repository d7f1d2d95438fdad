"""The part of the client that runs on workers."""
