"""Starts the real Ollama and LiteLLM. The model is made here: each byte is one token, and each answer is "aaa…"."""

import contextlib
import hashlib
import json
import os
import socket
import struct
import subprocess
import urllib.error
import urllib.request

from conftest import until

OLLAMA, LITELLM = os.environ.get("CIRO_TEST_OLLAMA"), os.environ.get("CIRO_TEST_LITELLM")
KEY = "sk-test-only-0123456789abcdef"
WIDTH = 32
TOKENS = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256)), "▁"]
TEMPLATE = (
    "{{ range .Tools }}{{ .Function }}{{ end }}{{ range .Messages }}{{ .Role }}:{{ .ToolName }}{{ .Content }}"
    '{{ range .ToolCalls }}{"name": "{{ .Function.Name }}", "arguments": {{ .Function.Arguments }}}{{ end }};{{ end }}'
)


def text(value):
    return struct.pack("<Q", len(value.encode())) + value.encode()


def encoded(value):
    """The type of a value in GGUF, and its bytes."""
    if isinstance(value, list):
        kind = encoded(value[0])[0] if isinstance(value[0], (str, float)) else 5
        return 9, struct.pack("<IQ", kind, len(value)) + b"".join(encoded(item)[1] for item in value)
    if isinstance(value, str):
        return 8, text(value)
    return (6, struct.pack("<f", value)) if isinstance(value, float) else (4, struct.pack("<I", value))


def tiny_model():
    sizes = {"context_length": 32768, "embedding_length": WIDTH, "block_count": 1, "feed_forward_length": WIDTH}
    sizes |= {"attention.head_count": 1, "attention.head_count_kv": 1, "attention.layer_norm_rms_epsilon": 1e-5}
    tokenizer = {"model": "llama", "tokens": TOKENS, "scores": [0.0] * len(TOKENS)}
    tokenizer["token_type"] = [2, 3, 3, *[6] * 256, 1]
    keys = {"general.architecture": "llama", **{f"llama.{key}": value for key, value in sizes.items()}}
    keys |= {f"tokenizer.ggml.{key}": value for key, value in tokenizer.items()}
    # Each tensor with the value of each of its rows.
    tensors = {"token_embd": [1] * len(TOKENS), "output": [token == "<0x61>" for token in TOKENS]}
    tensors |= {name: [1] for name in ["output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"]}
    for name in ["attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down"]:
        tensors[f"blk.0.{name}"] = [0] * WIDTH
    head, data = b"GGUF" + struct.pack("<IQQ", 3, len(tensors), len(keys)), b""
    for key, value in keys.items():
        kind, content = encoded(value)
        head += text(key) + struct.pack("<I", kind) + content
    for name, rows in tensors.items():
        shape = [WIDTH, len(rows)] if len(rows) > 1 else [WIDTH]
        head += text(f"{name}.weight") + struct.pack(f"<I{len(shape)}QIQ", len(shape), *shape, 0, len(data))
        data += b"".join(struct.pack("<f", row) * WIDTH for row in rows)
    return head + bytes(-len(head) % 32) + data


def post(url, body):
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(url, data, {"Content-Type": "application/json"})) as answer:
        return json.loads(answer.read() or "{}")


def answers(url):
    try:
        with urllib.request.urlopen(url):
            return True
    except (ConnectionError, urllib.error.URLError):
        return False


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


@contextlib.contextmanager
def serving(command, env, directory, ready_url):
    with open(directory / "log", "a") as log:
        process = subprocess.Popen(command, env={**os.environ, "HOME": str(directory), **env}, stdout=log, stderr=log)
    try:
        until(lambda: process.poll() is not None or answers(ready_url))
        assert process.poll() is None, (directory / "log").read_text()
        yield
    finally:
        process.terminate()
        process.wait()


def create(url, name, **parameters):
    weights = tiny_model()
    digest = f"sha256:{hashlib.sha256(weights).hexdigest()}"
    post(f"{url}/api/blobs/{digest}", weights)
    model = {"model": name, "files": {"tiny.gguf": digest}, "template": TEMPLATE, "stream": False}
    post(f"{url}/api/create", {**model, "parameters": {"num_thread": 1, **parameters}})


@contextlib.contextmanager
def ollama(directory, context, port=None, **env):
    """Yields the address of a server with the model `tiny`."""
    address = f"127.0.0.1:{port or free_port()}"
    env |= {"OLLAMA_HOST": address, "OLLAMA_NO_CLOUD": "1", "OLLAMA_CONTEXT_LENGTH": str(context)}
    with serving([OLLAMA, "serve"], env, directory, f"http://{address}"):
        create(f"http://{address}", "tiny")
        yield f"http://{address}"


@contextlib.contextmanager
def litellm(directory, upstream):
    """Yields the address of a proxy with the models `cheap` and `dear`, which `upstream` answers."""
    port = free_port()
    models = [
        {
            "model_name": name,
            "litellm_params": {"model": f"openai/{name}", "api_base": f"{upstream}/v1", "api_key": "none"},
            "model_info": {"max_input_tokens": 1000},
        }
        for name in ["cheap", "dear"]
    ]
    config = {"model_list": models, "general_settings": {"master_key": KEY}, "litellm_settings": {"telemetry": False}}
    (directory / "config.yaml").write_text(json.dumps(config))
    command = [LITELLM, "--config", directory / "config.yaml", "--host", "127.0.0.1", "--port", str(port)]
    env = {"LITELLM_LOCAL_MODEL_COST_MAP": "True", "AWS_EC2_METADATA_DISABLED": "true"}
    with serving(command, env, directory, f"http://127.0.0.1:{port}/health/liveliness"):
        yield f"http://127.0.0.1:{port}"
