# shellcheck shell=bash
# For the step `packages`: docs/guides/join.md as printed, on a server and three PCs without a container engine.

. "$(dirname "${BASH_SOURCE[0]}")/lab_changes.sh"

lab() {
  local pc line began pcs=(pc-{1,2,3})
  step 'one server and three PCs'
  EXTRA_PACKAGES=python3,sudo boot server.example "${pcs[@]}" && each prepare_lab_machine server.example "${pcs[@]}" &&
    install_python_client pc-1 || return
  began=$SECONDS
  as_person server.example "$(lab_guide 'On the server')" || return
  for pc in "${pcs[@]}"; do
    line=$(as_person server.example "$(lab_guide 'Invite a person') --same-person") && on "$pc" 'mkdir /home/data; echo offered >/home/data/set' || return
    as_person "$pc" "$(lab_guide 'On each PC' | sed "s/LINE/$line/; s|--run-here|& --offer-dir /home/data|")" </dev/null || return
  done
  say "from the packages to three workers and logins: $((SECONDS - began)) s"
  code_runs_on_other_pcs && job_has_its_own_view && moved_directory_is_not_offered &&
    wrong_steps_name_their_fix "$line" && second_week && lab_is_taken_back &&
    shut_down new.example "${pcs[@]}"
}

# lab_guide SECTION [LANGUAGE [PAGE]]: the first such block of the section.
lab_guide() { block_of "$1" "${2:-}" <"docs/${3:-guides/join}.md"; }

# block_of SECTION [LANGUAGE]: the same for the page on standard input.
block_of() {
  awk -v title="^##+ $1\$" -v start='```'"${2:-sh}" '$0 ~ title { found = 1 } inside && /^```$/ { exit } inside
    found && $0 == start { inside = 1 }'
}

prepare_lab_machine() {
  on "$1" "apt-get install -y ./ciro.deb >/dev/null; useradd --create-home person
    echo \"127.0.1.1 \$(uname -n)\" >>/etc/hosts; echo 'person ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/person"
}

install_python_client() {
  local tools
  tools=$(python_tools lab-pip pip) &&
    "$tools/pip" install --quiet --python-version 3.11 --only-binary :all: --disable-pip-version-check \
      --target "$SITE/machines/$1/usr/local/lib/python3.11/dist-packages" ./sdk/python
}

# as_person MACHINE COMMANDS: without root's rights.
as_person() { on "$1" "cd /home/person; runuser -u person -- bash -ec $(printf %q "$2")"; }

# fails_with MACHINE WORDS COMMANDS
fails_with() {
  local said
  ! said=$(as_person "$1" "$3" 2>&1) && grep -qF -- "$2" <<<"$said" && return
  say "$3 did not fail with '$2': $said"
  return 1
}

code_runs_on_other_pcs() {
  local shell function
  as_person pc-1 'sudo ciro-worker pause' && shell=$(as_person pc-1 "$(lab_guide 'Run something')") &&
    function=$(lab_guide 'Run something' python | as_person pc-1 'cat >where.py; python3 where.py') || return
  say "the shell line ran on $shell, and the function on $function"
  [[ $shell == *pc-[23] && $function == *pc-[23]* && $function != *pc-1* ]]
}

# Under the service's own restrictions. The job prints the offered file, and each thing that it should not find.
job_has_its_own_view() {
  local said script='cat /home/data/set; ls -d /var/lib/ciro-worker /etc/ciro-coordinator/* /home/person /run/*/*.sock 2>/dev/null
    getent hosts server.example >/dev/null || echo no names; touch /home/data/new 2>/dev/null && echo writable; true'
  said=$(as_person pc-1 "ciro-coordinator job run --type sh --payload $(printf %q "$script")") && [ "$said" = offered ] && return
  say "a job in the sandbox has found: $said"
  return 1
}

moved_directory_is_not_offered() {
  on pc-2 'mv /home/data /home/private' &&
    within 30 'the worker notices the move' on pc-2 'ciro-worker status | grep "was moved or replaced"' &&
    on pc-2 'mv /home/private /home/data'
}

wrong_steps_name_their_fix() {
  local token refusals='sudo journalctl --unit ciro-coordinator | grep -c plain_http'
  token=$(as_person server.example 'sudo ciro-coordinator --local token create --name ana --can submit 2>said') || return
  fails_with server.example 'has the data of a node' 'sudo ciro-coordinator setup' &&
    fails_with pc-1 'try http://server.example:8080' "ciro-coordinator --patience 1 login server.example <<<$token" &&
    fails_with pc-1 'the token was not sent' "ciro-coordinator login http://server.example:8080 <<<$token" &&
    [ "$(as_person server.example "$refusals")" = 1 ] &&
    fails_with pc-1 'https://PEER_ID@server.example:8080' "ciro-coordinator login https://server.example:8080 <<<$token" &&
    fails_with pc-1 'api.bind' "ciro-coordinator --patience 1 login https://pc-2:8080 <<<$token" &&
    fails_with pc-1 'already used' "XDG_CONFIG_HOME=/tmp/other ciro-coordinator login $1" &&
    as_person pc-2 "$(as_person server.example "grep -o 'ciro-coordinator login .*' said") <<<$token"
}

has_no_worker() { administer new.example 'worker list' | jq -e '.workers == []'; }

lab_is_taken_back() {
  as_person new.example "$(lab_guide 'Take it back')" && within 60 'the workers are dismissed' has_no_worker &&
    fails_with pc-1 token_revoked "$(lab_guide 'Run something')"
}
