"""Streams an answer with the official package. OPENAI_BASE_URL and OPENAI_API_KEY point it to a node."""

import sys

from openai import OpenAI

client = OpenAI()
model = client.models.list().data[0].id
answer = client.chat.completions.create(
    model=model, messages=[{"role": "user", "content": sys.argv[1]}], max_tokens=48, temperature=0, stream=True
)
for chunk in answer:
    print(*(choice.delta.content or "" for choice in chunk.choices), end="", flush=True)
print(f"\n({model}, job {answer.response.headers['x-ciro-job']})")
