"""What pickling has noted about the code and the values of one submission."""

import collections
import copy
import types


class Captured:
    def __init__(self, has_paths: bool = False) -> None:
        # The pickles have the path of the script, as those of version 0.6.0 and earlier do.
        self.has_paths = has_paths
        # The modules that the code imports or uses, and those among them that its values come from.
        self.modules: set[str] = set()
        self.modules_of_values: set[str] = set()
        self.classes: dict[type, int] = {}
        self.classes_by_value: set[type] = set()
        self.classes_of_values: set[type] = set()
        # The name of each random generator by its state, and how many calls have it in their arguments.
        self.generators: dict[bytes, str] = {}
        self.generators_in_calls = collections.Counter[bytes]()
        # The states of those that are a variable or an argument themselves, and not a part of another object.
        self.bare_generators: set[bytes] = set()
        # The globals of the function that can change, by their module and name.
        self.globals: dict[tuple[str, str], object] = {}
        # The digest of the classes that only arguments have. Only a function with `keep_warm` needs it.
        self.argument_classes = ""
        # Why the function would give another result on a worker, each with its fix.
        self.differences: list[str] = []
        # Those that go by value with the function.
        self.functions: list[types.FunctionType] = []
        # The real path and the lines before a function, by the name of its file on the worker.
        self.places: dict[str, tuple[str, int]] = {}

    def copy(self) -> "Captured":
        """For another thread, while more calls are pickled."""
        other = Captured()
        vars(other).update({name: copy.copy(it) for name, it in vars(self).items()})
        self.generators_in_calls.clear()
        return other
