"""Trains a small neural network on scikit-learn's handwritten digits, and continues from its last checkpoint.

The program knows nothing of the cluster. It writes `model.npz`, and loads that file if it finds one.
"""

from pathlib import Path

import numpy as np
from sklearn.datasets import load_digits

EPOCHS, BATCH, RATE, HIDDEN = 400, 16, 0.05, 256


def predict(model: dict[str, np.ndarray], images: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    hidden = np.maximum(images @ model["first"], 0)
    scores = hidden @ model["second"]
    odds = np.exp(scores - scores.max(axis=1, keepdims=True))
    return hidden, odds / odds.sum(axis=1, keepdims=True)


def learn(model: dict[str, np.ndarray], images: np.ndarray, labels: np.ndarray) -> None:
    hidden, chances = predict(model, images)
    error = (chances - np.eye(10)[labels]) / len(labels)
    model["first"] -= RATE * images.T @ (error @ model["second"].T * (hidden > 0))
    model["second"] -= RATE * hidden.T @ error


def load(path: Path) -> dict[str, np.ndarray]:
    if path.exists():
        # A stranger may have written this file. Unlike pickle, np.load runs no code from it.
        return dict(np.load(path))
    random = np.random.default_rng(0).normal
    return {"first": random(0, 0.1, (64, HIDDEN)), "second": random(0, 0.1, (HIDDEN, 10)), "epoch": np.array(0)}


def main() -> None:
    pixels, labels = load_digits(return_X_y=True)
    images, model = pixels / 16, load(Path("model.npz"))
    print(f"starting at epoch {model['epoch']}")
    while model["epoch"] < EPOCHS:
        # The order depends only on the epoch, so a continued run takes the same steps.
        for batch in np.random.default_rng(int(model["epoch"])).permutation(1440).reshape(-1, BATCH):
            learn(model, images[batch], labels[batch])
        model["epoch"] += 1
        np.savez("next.npz", **model)
        Path("next.npz").replace("model.npz")
        accuracy = (predict(model, images[1440:])[1].argmax(axis=1) == labels[1440:]).mean()
        print(f"epoch {model['epoch']}: {accuracy:.1%} of the unseen digits are right")


main()
