"""What functions and runs share about packages: which are wanted, their versions, and their files for the workers."""
