#!/usr/bin/env bash
# Makes a .deb, a .tar.gz and the Python wheel of this checkout, each with a checksum file. Installs what it needs.
#
#   scripts/package.sh [--out DIR]       by default into dist/
#   scripts/package.sh --programs DIR    only the two programs, as the Dockerfile needs them
#
# The programs are linked against glibc 2.31 by zig, with OpenSSL and zlib inside. With CIRO_BIN_DIR, the programs in that
# directory are packed instead, and the .deb depends on the glibc that they need.
# Run it on Debian 12: librdkafka is compiled with this machine's headers, and those of glibc 2.38 name newer functions.
set -euo pipefail
. "$(dirname "$0")/lib.sh"

GLIBC=2.31
ZIG=(ziglang==0.17.1 cargo-zigbuild==0.25.1)
FLIT=flit_core==4.2.0
PROGRAMS=(ciro-coordinator ciro-worker)

git_here() { [ -e "$ROOT/.git" ] && git -C "$ROOT" "$@" 2>/dev/null; }

commit() { git_here describe --always --dirty --abbrev=12 --exclude '*'; }

# The version of Cargo.toml at its tag, such as v0.2.0. Other commits sort before the tag (~) or after it (+).
version() {
  local version tag count
  version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$ROOT/Cargo.toml")
  count=$(git_here rev-list --count HEAD) || { printf '%s~unknown' "$version"; return; }
  tag=$(git_here describe --tags --dirty --exact-match --match 'v[0-9]*') || true
  case $tag in
    "v$version") printf '%s' "$version" ;;
    '' | *-dirty)
      if git_here merge-base --is-ancestor "v$version" HEAD; then version+=+; else version+='~'; fi
      printf '%s%s.g%s' "$version" "$count" "$(commit | tr - .)"
      ;;
    *) die "the tag is $tag, but Cargo.toml has version $version: correct one of them" ;;
  esac
}

# Sets CIRO_BIN_DIR to the programs that it has built.
build() {
  local target tools
  target=$(uname -m)-unknown-linux-gnu
  need_build_tools
  need_tools perl
  tools=$(python_tools zig "${ZIG[@]}")
  step "building for glibc $GLIBC (the first time takes 25 to 40 minutes on two cores)"
  # One codegen unit and link-time optimisation make the programs smaller and faster, and the build slower.
  (cd "$ROOT" && PATH=$tools:$PATH CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1 CARGO_PROFILE_RELEASE_LTO=thin \
    CIRO_COMMIT=${CIRO_COMMIT:-$(commit || true)} \
    cargo zigbuild --release --locked --bins --features kafka-tls-static --target "$target.$GLIBC") ||
    die "the build failed, see above"
  CIRO_BIN_DIR=${CARGO_TARGET_DIR:-$ROOT/target}/$target/release
  [ "$(newest_glibc <<<"$GLIBC"$'\n'"$(needed_glibc)")" = "$GLIBC" ] || die "the programs need glibc $(needed_glibc)"
  ! readelf --dynamic "${PROGRAMS[@]/#/$CIRO_BIN_DIR/}" | grep NEEDED | grep -vE '\[(lib(c|m|dl|pthread|rt|util)\.so|ld-linux)' ||
    die "the programs need these libraries besides glibc"
}

newest_glibc() { sort --version-sort | tail -n 1; }

# The newest version of glibc that a symbol of the programs asks for.
needed_glibc() {
  readelf --version-info "${PROGRAMS[@]/#/$CIRO_BIN_DIR/}" | sed -n 's/.*Name: GLIBC_\([0-9.]*\).*/\1/p' | newest_glibc
}

# install_programs DIR
install_programs() { install --strip -D -t "$1" "${PROGRAMS[@]/#/$CIRO_BIN_DIR/}"; }

# lay_out PREFIX: programs, manual pages, completions and documentation, as below /usr.
lay_out() {
  local program share=$1/share
  install_programs "$1/bin"
  mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d,doc/ciro-coordinator}
  for program in "${PROGRAMS[@]}"; do
    "$1/bin/$program" man "$share/man/man1"
    "$1/bin/$program" completions bash >"$share/bash-completion/completions/$program"
    "$1/bin/$program" completions zsh >"$share/zsh/vendor-completions/_$program"
    "$1/bin/$program" completions fish >"$share/fish/vendor_completions.d/$program.fish"
  done
  ln -s ciro-coordinator "$1/bin/ciro-sh"
  gzip -9n "$share"/man/man1/*
  cp -r "$ROOT"/{README,CONTRIBUTING,SECURITY}.md "$ROOT/docs" "$share/doc/ciro-coordinator"
  cp "$ROOT/LICENSE" "$share/doc/ciro-coordinator/copyright"
}

# make_wheel PREFIX OUT: the Python package. The other two files carry it too, because `invite` tells people to send it.
make_wheel() {
  local tools wheel share=$1/share/ciro-coordinator
  tools=$(python_tools flit "$FLIT")
  mkdir -p "$share"
  "$tools/python" -m flit_core.wheel --outdir "$share" "$ROOT/sdk/python" >/dev/null || die "the wheel was not built, see above"
  wheel=$(basename "$share"/*.whl)
  install -m 644 "$share/$wheel" "$2"
  checksum "$2/$wheel"
}

# make_archive WORK VERSION OUT
make_archive() {
  local name
  name=ciro-coordinator-$2-$(uname -m)-linux
  cp -r "$1/usr" "$1/$name"
  cp -r "$ROOT/deploy/systemd" "$ROOT"/deploy/{podman,polkit,apparmor,etc} "$1/$name/share/doc/ciro-coordinator"
  chmod -R u=rwX,go=rX "$1/$name"
  tar --create --gzip --owner 0 --group 0 --sort name --file "$3/$name.tar.gz" -C "$1" "$name"
  checksum "$3/$name.tar.gz"
}

# make_deb WORK VERSION OUT
make_deb() {
  local tree=$1/deb architecture file
  architecture=$(dpkg --print-architecture)
  file=$3/ciro-coordinator_$2_$architecture.deb
  mkdir -p "$tree"/{etc,lib/systemd}
  cp -r "$1/usr" "$tree"
  install -D -t "$tree/usr/sbin" "$ROOT/deploy/podman/ciro-worker-podman"
  install -D -t "$tree/usr/share/polkit-1/rules.d" "$ROOT/deploy/polkit/ciro-worker.rules"
  install -D -m 644 -t "$tree/usr/share/ciro-coordinator/apparmor" "$ROOT/deploy/apparmor/ciro-worker"
  cp -r "$ROOT/deploy/etc" "$tree/etc/ciro-coordinator"
  cp -r "$ROOT/deploy/systemd" "$tree/lib/systemd/system"
  cp -r "$ROOT/deploy/debian" "$tree/DEBIAN"
  (cd "$tree" && find etc -type f -printf '/%p\n' | sort >DEBIAN/conffiles && find usr lib -type f -exec md5sum {} + >DEBIAN/md5sums)
  sed -i "s/@VERSION@/$2/; s/@ARCHITECTURE@/$architecture/; s/@GLIBC@/$(needed_glibc)/; s/@SIZE@/$(du -sk "$tree" | cut -f 1)/" \
    "$tree/DEBIAN/control"
  chmod -R u=rwX,go=rX,g-s "$tree"
  dpkg-deb --root-owner-group -Zgzip -z6 --build "$tree" "$file" >/dev/null
  checksum "$file"
}

checksum() {
  (cd "$(dirname "$1")" && sha256sum "${1##*/}" >"$1.sha256")
  say "$1"
}

main() {
  local out=$ROOT/dist version
  case "$#:${1:-}" in
    0:) ;;
    2:--out | 2:--programs) out=$(realpath -m "$2") ;;
    *:-h | *:--help) sed -n '2,9s/^# \{0,1\}//p' "$0"; return ;;
    *) die "usage: scripts/package.sh [--out DIR | --programs DIR]" ;;
  esac
  version=$(version)
  need_tools readelf:binutils dpkg-deb:dpkg
  if [ -n "${CIRO_BIN_DIR:-}" ]; then build_programs; else build; fi
  if [ "${1:-}" = --programs ]; then install_programs "$out"; return; fi
  WORK=$(mktemp -d)
  trap 'rm -rf "$WORK"' EXIT
  step "packing version $version"
  mkdir -p "$out"
  lay_out "$WORK/usr"
  make_wheel "$WORK/usr" "$out"
  make_archive "$WORK" "$version" "$out"
  make_deb "$WORK" "$version" "$out"
}

main "$@"
