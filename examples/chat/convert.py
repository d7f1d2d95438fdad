"""Downloads SmolLM2 from Hugging Face, and writes it as GGUF for llama.cpp: `convert.py MODEL FILE`.

This needs only NumPy. For other models, take a published GGUF file, or the converter of llama.cpp.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import gguf
import numpy as np
from huggingface_hub import hf_hub_download

MODEL, TARGET = sys.argv[1:]


def settings(name: str) -> Any:
    return json.loads(Path(hf_hub_download(MODEL, name)).read_bytes())


def tensors() -> Iterator[tuple[str, np.ndarray]]:
    """The file has the length of its index, the index, and numbers that are the upper halves of 32-bit floats."""
    content = np.memmap(hf_hub_download(MODEL, "model.safetensors"), mode="r")
    start = 8 + int.from_bytes(content[:8], "little")
    for name, about in json.loads(bytes(content[8:start])).items():
        if name != "__metadata__":
            halves = content[start:][slice(*about["data_offsets"])].view("<u2")
            yield name, (halves.astype("<u4") << 16).view("<f4").reshape(about["shape"])


def add_shape(file: gguf.GGUFWriter, config: Any) -> None:
    file.add_block_count(config["num_hidden_layers"])
    file.add_context_length(config["max_position_embeddings"])
    file.add_embedding_length(config["hidden_size"])
    file.add_feed_forward_length(config["intermediate_size"])
    file.add_head_count(config["num_attention_heads"])
    file.add_head_count_kv(config["num_key_value_heads"])
    file.add_layer_norm_rms_eps(config["rms_norm_eps"])
    file.add_rope_freq_base(config["rope_theta"])


def add_tokenizer(file: gguf.GGUFWriter, config: Any) -> None:
    tokenizer = settings("tokenizer.json")
    numbers, special = tokenizer["model"]["vocab"], {token["content"] for token in tokenizer["added_tokens"]}
    tokens = sorted(numbers, key=numbers.get)
    file.add_tokenizer_model("gpt2")
    file.add_tokenizer_pre("smollm")
    file.add_token_list(tokens)
    file.add_token_types([gguf.TokenType.CONTROL if token in special else gguf.TokenType.NORMAL for token in tokens])
    file.add_token_merges([pair if isinstance(pair, str) else " ".join(pair) for pair in tokenizer["model"]["merges"]])
    file.add_bos_token_id(config["bos_token_id"])
    file.add_eos_token_id(config["eos_token_id"])
    file.add_chat_template(settings("tokenizer_config.json")["chat_template"])


def add_weights(file: gguf.GGUFWriter, config: Any) -> None:
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    head = config["hidden_size"] // config["num_attention_heads"]
    for name, values in tensors():
        if "q_proj" in name or "k_proj" in name:
            # llama.cpp rotates neighbouring rows of a head, and the original rotates its two halves.
            row = np.arange(len(values))
            values = values[row // head * head + row % head // 2 + row % 2 * head // 2]
        file.add_tensor(names.get_name(name, [".weight"]), values.astype("f2" if values.ndim == 2 else "f4"))


writer = gguf.GGUFWriter(TARGET, "llama")
for add in (add_shape, add_tokenizer, add_weights):
    add(writer, settings("config.json"))
writer.write_header_to_file()
writer.write_kv_data_to_file()
writer.write_tensors_to_file()
writer.close()
