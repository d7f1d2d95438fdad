//! The options for a client's image, and for the resources that a job reserves.

use std::ffi::OsString;
use std::path::PathBuf;

use serde_json::{Map, Value, json};

use crate::error::Failure;

#[derive(Debug, Default, clap::Args)]
#[group(id = "container")]
pub struct Args {
    /// Run this container image, such as python:3.12; its command follows after --
    #[arg(long, value_name = "IMAGE")]
    image: Option<String>,
    /// The container's working directory. By default /work, which has the attachments; without a command, the image's
    #[arg(long, value_name = "PATH")]
    workdir: Option<String>,
    /// Keep the image's own HOME, caches and working directory, as `docker run` does. Attachments stay in /work
    #[arg(long)]
    image_defaults: bool,
    /// Run this program in place of the image's entry point; '' for none
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,

    /// The container's result is the directory /work/outputs, not its standard output. --output-dir implies this
    #[arg(long)]
    outputs: bool,
    /// Let the worker keep the process this long for the next job that differs only in its input. The program must
    /// follow the protocol in docs/reference/warm.md
    #[arg(long, value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
    keep_warm: Option<u64>,
    /// Run only on a worker that allows SSH, and permit your client to enter the job with `ciro ssh`. Implies --metered
    #[arg(long)]
    ssh: bool,
    /// As --ssh, but also run on workers that do not allow it
    #[arg(long, conflicts_with = "ssh")]
    allow_ssh: bool,
    /// Reserve this many cores, such as 0.5; for an image 1 by default
    #[arg(long, value_name = "CORES", value_parser = cores)]
    cpus: Option<f64>,
    /// Reserve this much memory, such as 512m or 4g; for an image 1g by default
    #[arg(long, value_name = "SIZE", value_parser = mebibytes)]
    memory: Option<u64>,
    /// Reserve this many GPUs
    #[arg(long, value_name = "COUNT")]
    gpus: Option<u64>,
    /// Reserve GPUs whose name has these words, such as H100
    #[arg(long, value_name = "NAME")]
    gpu_model: Option<String>,
    /// Reserve GPUs whose driver supports this CUDA version, such as 12.4
    #[arg(long, value_name = "VERSION")]
    min_cuda: Option<String>,
    /// Reserve GPUs with at least this compute capability, such as 7.5
    #[arg(long, value_name = "VERSION")]
    min_compute_capability: Option<String>,
    /// With --image: the container's command. Otherwise further paths
    #[arg(last = true, value_name = "COMMAND")]
    rest: Vec<OsString>,
}

fn cores(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|cores: &f64| cores.is_finite()).ok_or("expected a number, such as 2 or 0.5")
}

/// A size with a unit, all in powers of 1024 as for `docker run`.
pub(crate) fn mebibytes(text: &str) -> Result<u64, &'static str> {
    let refusal = "expected a size with its unit, such as 512m or 4g";
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).ok_or(refusal)?);
    let factor = match unit.to_ascii_lowercase().as_str() {
        "m" | "mb" | "mi" | "mib" => 1.0,
        "g" | "gb" | "gi" | "gib" => 1_024.0,
        "t" | "tb" | "ti" | "tib" => 1_048_576.0,
        _ => return Err(refusal),
    };
    let number = number.trim().parse::<f64>().ok().filter(|number| *number >= 0.0).ok_or(refusal)?;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the node refuses what is too large")]
    Ok((number * factor).ceil() as u64)
}

impl Args {
    pub fn has_image(&self) -> bool {
        self.image.is_some()
    }

    /// The paths after `--`.
    pub fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.rest.iter().filter(|_| !self.has_image()).map(PathBuf::from)
    }

    pub fn add_to(&self, spec: &mut Map<String, Value>) -> Result<(), Failure> {
        let words: Option<Vec<&str>> = self.rest.iter().filter(|_| self.has_image()).map(|it| it.to_str()).collect();
        let words = words.ok_or_else(|| Failure::usage("the command is not valid UTF-8"))?;
        let fields = [
            ("image", self.image.as_deref().map(Value::from)),
            ("args", (!words.is_empty()).then(|| json!(words))),
            ("workdir", self.workdir.as_deref().map(Value::from)),
            ("image_defaults", self.image_defaults.then_some(json!(true))),
            ("entrypoint", self.entrypoint.as_deref().map(Value::from)),
            ("keep_warm_secs", self.keep_warm.map(Value::from)),
            ("ssh", self.ssh.then_some(json!("required"))),
            ("ssh", self.allow_ssh.then_some(json!("allowed"))),
            ("outputs", self.outputs.then_some(json!(true))),
        ];
        spec.extend(fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
        if spec.contains_key("image") {
            spec.entry("type").or_insert_with(|| json!("container"));
        }
        let resources = [
            ("cpus", self.cpus.map(Value::from)),
            ("ram_mb", self.memory.map(Value::from)),
            ("gpus", self.gpus.map(Value::from)),
            ("gpu_model", self.gpu_model.as_deref().map(Value::from)),
            ("min_cuda", self.min_cuda.as_deref().map(Value::from)),
            ("min_compute_capability", self.min_compute_capability.as_deref().map(Value::from)),
        ];
        super::merge(spec, "resources", resources)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_need_a_unit() {
        assert_eq!(["512m", "4G", "1.5 GiB", "1t"].map(mebibytes), [512, 4_096, 1_536, 1 << 20].map(Ok));
        assert!(["4", "g", "-1g", "4k", "1e3m", ""].into_iter().all(|text| mebibytes(text).is_err()));
    }
}
