"""The command `ciro`. Each subcommand is a module with `add_arguments` and `main`."""
