"""Sorts texts into topics."""

from ._version import __version__
from .tasks import classify, versions

__all__ = ["__version__", "classify", "versions"]
