#!/bin/sh
# Writes each state into a directory of its own, and names the newest with a link.
cd outputs || exit
step=$(cat latest/step 2>/dev/null || echo 0)
while [ "$step" -lt "$1" ]; do
  step=$((step + 1))
  mkdir -p "ckpt-$step" && echo "$step" >"ckpt-$step/step" && echo "$step" >>rows.csv
  ln -sfn "ckpt-$step" latest
  rm -rf "ckpt-$((step - 2))"
  sleep 0.1
done
