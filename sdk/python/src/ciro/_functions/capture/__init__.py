"""What is captured of a call on the client: its pickles, its large values, and the project's own modules."""
