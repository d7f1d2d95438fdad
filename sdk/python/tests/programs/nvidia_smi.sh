#!/bin/sh
# A stand-in for nvidia-smi with one GPU. The files beside it say what that is and does: `gpu` has its model and its MiB,
# `load` its percentage and the MiB in use, and `programs` those that compute on it.
here=${0%/*}
while :; do
  read -r gpu <"$here/gpu"
  read -r load <"$here/load"
  case $* in
    '') echo 'CUDA Version: 13.0 |' ;;
    --query-gpu=name*) echo "$gpu, 8.9, GPU-a, P2, [N/A], None, 580.1, $load" ;;
    --query-gpu=uuid*) echo "GPU-a, $load" ;;
    --query-compute-apps*) sed 's/^/GPU-a, /' "$here/programs" ;;
  esac
  case $* in
    *--loop-ms=500) sleep 0.5 ;;
    *) exit ;;
  esac
done
