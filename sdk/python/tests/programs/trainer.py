"""Trains a tiny model with Hugging Face's Trainer, which writes its checkpoints in place."""

import sys
import time

import torch
from transformers import (
    BertConfig,
    BertForSequenceClassification,
    Trainer,
    TrainerCallback,
    TrainingArguments,
    set_seed,
)
from transformers.trainer_utils import get_last_checkpoint


class Slow(TrainerCallback):
    """Stands for the work of a larger model."""

    def on_train_begin(self, args, state, control, **more):
        print("from step", state.global_step, flush=True)

    def on_step_end(self, args, state, control, **more):
        time.sleep(float(sys.argv[2]))


torch.set_num_threads(1)
set_seed(0)
# An epoch has 10 steps. Trainer 4.57 repeats a run exactly only from the end of an epoch, also on one machine.
texts = torch.randint(100, (80, 8))
data = [{"input_ids": text, "labels": text[0] % 2} for text in texts]
shape = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 32}
model = BertForSequenceClassification(BertConfig(vocab_size=100, **shape))
options = {"save_steps": 10, "save_total_limit": 2, "use_cpu": True, "report_to": [], "disable_tqdm": True}
trainer = Trainer(model, TrainingArguments("outputs", max_steps=int(sys.argv[1]), **options), train_dataset=data)
trainer.add_callback(Slow())
trainer.train(resume_from_checkpoint=get_last_checkpoint("outputs"))
trainer.save_model("outputs/final")
