"""A small server with OpenAI's API. It answers with the words of the prompt, and obeys those that begin with "!"."""

import collections
import contextlib
import json
import select
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MODEL = "Acme/Tiny-1B:Q4_K"
USAGE = {"prompt_tokens": 1, "completion_tokens": 2, "total_tokens": 3}
ERROR = json.dumps({"error": {"message": "the engine is dead", "code": 500, "type": "EngineError"}})
# What a broken server sends with status 200. After "!wait" it stays silent.
FAULTS = {
    "error": f"data: {ERROR}\n\ndata: [DONE]\n\n",
    "empty": "",
    "html": "<html>\n\nPlease log in</html>\n\n",
    "large": "<html>" * 100_000,
    "comments": ": ping\n\n!wait",
    "nothing": "!wait",
}


class ModelServer(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, fault=None, models=(MODEL, "private")):
        """With a fault from FAULTS, it answers every request so."""
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.is_ready, self.go = f"http://127.0.0.1:{self.server_port}", True, threading.Event()
        # The jobs that have reached the server, and those that wait at "!wait".
        self.asked, self.waiting = collections.Counter(), set()
        self.fault, self.models, self.key, self.health, self.bodies = fault, models, None, 200, []
        # A proxy does not pass the job's id on.
        self.usage, self.needs_job = USAGE, True
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self):
        status = self.server.health if self.path == "/health" else 200 if self.server.is_ready else 503
        self.answer(status, {"data": [{"id": model, "max_model_len": 9000} for model in self.server.models]})

    def do_POST(self):
        body, job = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), self.headers["X-Ciro-Job-Id"]
        if self.server.key not in (None, self.headers["Authorization"]):
            return self.answer(401, {"error": {"message": "Invalid API Key"}})
        if not job and self.server.needs_job:
            return self.answer(404 if self.path == "/v1/responses" else 400, {})
        self.server.asked[job] += 1
        self.server.bodies.append(body)
        return self.obey(body, job)

    def obey(self, body, job):
        text = body["messages"][0]["content"] if "messages" in body else ""
        if self.server.fault and body["model"] == MODEL:
            self.fail(FAULTS[self.server.fault], job)
        elif text[1:].isdigit():
            self.answer(int(text[1:]), {"error": {"message": "too long", "code": "context_length_exceeded"}})
        elif body.get("stream"):
            self.stream(text.split(), job)
        else:
            calls = [{"id": "1", **tool} for tool in body.get("tools", [])]
            choice = {"text": self.path, "message": {"content": text, "tool_calls": calls}}
            usage = self.server.usage
            self.answer(200, {"choices": [choice], "data": [{"embedding": [0.5]}], "model": self.path, "usage": usage})

    def fail(self, text, job):
        self.begin(200)
        if sent := text.removesuffix("!wait"):
            self.chunk(sent)
        if sent != text:
            self.wait(job)
        self.chunk("")

    def answer(self, status, body):
        self.begin(status)
        self.chunk(json.dumps(body))
        self.chunk("")

    def stream(self, words, job):
        self.begin(200)
        for number, word in enumerate(words, 1):
            if word == "!wait":
                self.wait(job)
            elif word == "!break" and self.server.asked[job] == 1:
                return self.chunk('data: {"half')
            elif word == "!error":
                self.chunk(FAULTS["error"])
                return self.chunk("")
            elif word != "!break":
                end = {"finish_reason": "stop"} if number == len(words) else {}
                self.chunk(f"data: {json.dumps({'choices': [{'index': 0, 'delta': {'content': word}, **end}]})}\n\n")
        self.chunk(f"data: {json.dumps({'choices': [], 'usage': self.server.usage})}\n\ndata: [DONE]\n\n")
        return self.chunk("")

    def wait(self, job):
        """Until the test lets it go on, or the worker closes the connection."""
        self.server.waiting.add(job)
        while not self.server.go.wait(0.2) and not select.select([self.connection], [], [], 0)[0]:
            pass
        self.server.waiting.remove(job)

    def begin(self, status):
        self.send_response(status)
        self.send_header("Transfer-Encoding", "chunked")
        self.send_header("Connection", "close")
        if status == 429:
            self.send_header("Retry-After", "2")
        self.end_headers()

    def chunk(self, text):
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())
