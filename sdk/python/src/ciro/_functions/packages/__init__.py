"""The packages of a function: which are wanted, their versions, and their files for the workers."""
