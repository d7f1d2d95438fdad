//! The systemd unit that `setup` writes next to the configuration, and the commands that start the worker.

use std::path::Path;

/// The unit has a control group of its own, in which the worker can limit the memory of commands.
pub(super) fn unit(program: &Path, config: &Path) -> String {
    let [program, config] = [program, config]
        .map(|path| path.display().to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%"));
    format!(
        "[Unit]\nDescription=ciro worker\n\n\
         [Service]\nType=notify\nExecStart=:\"{program}\" --config \"{config}\"\n\
         Delegate=yes\nCPUWeight=10\nKillMode=mixed\nOOMPolicy=continue\n\
         Restart=on-failure\nRestartSec=2\nRestartPreventExitStatus=2\n\n\
         [Install]\nWantedBy=default.target\n"
    )
}

pub(super) fn instructions(config: &Path, unit: &Path) -> String {
    let [config, unit] = [config, unit].map(for_shell);
    format!(
        "Start the worker:\n  ciro-worker --config {config}\n\
         Or start it as a service, also after each boot:\n  \
         systemctl --user enable --now {unit} && loginctl enable-linger\n\
         Then see what it does and earns:\n  ciro-worker status --config {config}"
    )
}

fn for_shell(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter));
    if is_plain { text } else { format!("'{}'", text.replace('\'', "'\\''")) }
}
