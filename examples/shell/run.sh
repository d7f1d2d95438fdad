#!/usr/bin/env bash
# Three tools that run their commands on a cluster through ciro-sh. Their results go to ./out.
#
#   examples/shell/run.sh parallel|make|snakemake     after eval "$(scripts/devnet.sh env)"
set -euo pipefail
cd "$(dirname "$0")"

case ${1:-} in
  parallel)
    mkdir -p out
    # Each line runs in this shell, and parallel quotes the names for it.
    PARALLEL_SHELL=$(command -v ciro-sh) parallel -j50 --joblog jobs.log --resume-failed 'sleep 2; gzip -nc {} >out/{/}.gz' ::: texts/*
    ;;
  make)
    # The lines do not name the header, so they get the whole directory.
    CIRO_SH='--trusted --in . --out .' make -j50 SHELL=ciro-sh
    out/count <texts/first.txt
    ;;
  snakemake) CIRO_SH=--strict snakemake --cores 50 --default-resources "shell_exec='ciro-sh'" ;;
  *) sed -n '2,4s/^# \?//p' "$0" && exit 2 ;;
esac
