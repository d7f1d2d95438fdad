"""The progress bar: a widget in a notebook, text on a terminal, and otherwise nothing."""

import warnings

with warnings.catch_warnings():
    # In a notebook without ipywidgets, tqdm warns and then shows a bar of text.
    warnings.simplefilter("ignore")
    from tqdm.auto import tqdm

__all__ = ["tqdm"]
