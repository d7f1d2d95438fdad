"""Tunes a support vector machine on handwritten digits. Only the workers need scikit-learn.

On the development network, after `pip install ./sdk/python`: python examples/sweep/sweep.py [IMAGE]
"""

import sys

from ciro import Client

ciro = Client()


@ciro.function(packages=["scikit-learn"], resources={"cpus": 1})
def score(C: float, gamma: float) -> float:
    from sklearn.datasets import load_digits
    from sklearn.model_selection import cross_val_score
    from sklearn.svm import SVC

    return float(cross_val_score(SVC(C=C, gamma=gamma), *load_digits(return_X_y=True), cv=3).mean())


if len(sys.argv) > 1:
    score = score.with_options(image=sys.argv[1])

table = score.map([{"C": C, "gamma": gamma} for C in (1, 10) for gamma in (0.0001, 0.001, 0.01)]).table()
print(table)
print("best: C={C}, gamma={gamma}, with {result:.1%} right".format(**max(table, key=lambda row: row["result"] or 0)))
