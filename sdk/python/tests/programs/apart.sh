# Runs a worker's command with that worker's own temporary directory: apart.sh TEMPORARY DEVNET PYTHON -S RUNNER …
set -e
temporary=$1 below=${5#"$2"/}
own=$2/${below%%/*}
shift 2
mkdir -p "$own/tmp${own#"$temporary"}"
mount --bind "$own" "$own/tmp${own#"$temporary"}"
mount --rbind "$own/tmp" "$temporary"
exec "$@"
