"""The client's command of run.sh, in Python."""

from pathlib import Path

from ciro import Client

Client().run("transcode", Path("clip.mov"), env={"CRF": "35"}).save("small.mp4")
