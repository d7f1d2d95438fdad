"""Time to the first token, and the pieces in which 48 tokens arrive, at several URLs in turns: `chat.py MODEL URL…`."""

import json
import statistics
import sys
import time
import urllib.request


def ask(url: str) -> tuple[float, float, int]:
    messages = [{"role": "user", "content": "Tell a long story."}]
    body = {"model": sys.argv[1], "messages": messages, "max_tokens": 48, "temperature": 0, "stream": True}
    request = urllib.request.Request(f"{url}/v1/chat/completions", json.dumps(body).encode())
    request.add_header("Content-Type", "application/json")
    begun = time.monotonic()
    with urllib.request.urlopen(request) as answer:
        times = [(time.monotonic() - begun) * 1000 for line in answer if b'"content":"' in line]
    # Tokens that arrive within 2 ms are one piece.
    return times[0], times[-1], 1 + sum(later - earlier > 2 for earlier, later in zip(times, times[1:]))


rounds = [[ask(url) for url in sys.argv[2:]] for _ in range(10)][1:]
for url, answers in zip(sys.argv[2:], zip(*rounds)):
    first, last, pieces = map(statistics.median, zip(*answers))
    print(f"{url}: first token after {first:.0f} ms, last after {last:.0f} ms, {pieces} pieces")
