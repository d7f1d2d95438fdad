"""Turns texts into vectors, with the model in the directory `model`."""

import functools
from typing import Any

import numpy
import onnxruntime
from tokenizers import Tokenizer


@functools.cache
def load() -> tuple[Any, Any]:
    """Runs once for each job, whatever number of calls that has."""
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    settings = Tokenizer.from_file("model/tokenizer.json")
    settings.padding = None
    return settings.compile(), onnxruntime.InferenceSession("model/onnx/model.onnx", options)


def vector(text: str) -> Any:
    tokenizer, session = load()
    ids = numpy.array([tokenizer.encode(text).ids], numpy.int64)
    inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
    mean = session.run(None, inputs)[0][0].mean(axis=0)
    return mean / numpy.linalg.norm(mean)
