"""The program of a test image: prints the line of /data/texts that is nearest to its argument, by a real model."""

import getpass
import sys
from pathlib import Path

import numpy
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"


def embed(text):
    ids = numpy.array([tokenizer.encode(text).ids])
    vector = model.run(None, {"input_ids": ids, "attention_mask": ids * 0 + 1, "token_type_ids": ids * 0})[0][0].mean(0)
    return vector / numpy.linalg.norm(vector)


# PyTorch does this for the name of its cache.
getpass.getuser()
settings = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
settings.padding = None
tokenizer = settings.compile()
model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
score, text = max((embed(text) @ embed(sys.argv[1]), text) for text in Path("/data/texts").read_text().splitlines())
print(f"{score:.4f} {text}")
