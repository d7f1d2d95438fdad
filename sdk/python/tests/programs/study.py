"""An Optuna study in SQLite. It writes the number of its complete trials at the end."""

import sys
import time
from pathlib import Path

import optuna


def objective(trial):
    time.sleep(0.2)
    return (trial.suggest_float("x", -10, 10) - 2) ** 2


def complete():
    return len(study.get_trials(states=[optuna.trial.TrialState.COMPLETE]))


study = optuna.create_study(study_name="square", storage="sqlite:///outputs/study.db", load_if_exists=True)
print("from step", complete(), flush=True)
study.optimize(objective, n_trials=int(sys.argv[1]) - complete())
Path("outputs/trials").write_text(str(complete()))
