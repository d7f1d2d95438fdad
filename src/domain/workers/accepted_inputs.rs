//! Which files, images, models, variables and secrets of a job a worker accepts.

use std::collections::BTreeMap;

use super::matching::Requirement;
use super::worker::Capabilities;
use crate::JobSpec;
use crate::files::{ANY_VARIABLE, AcceptedInputs, TREES, is_reserved_variable, shared};
use crate::jobs::container::{IMAGE_OPTIONS, is_image_allowed};
use crate::jobs::{checkpoints, project_run};
use crate::trust::Standing;

impl Capabilities {
    /// The fields of a job that this worker does not accept, each with the wanted and the offered names.
    pub(crate) fn refused_inputs(&self, spec: &JobSpec, standing: Standing) -> Vec<(Requirement, String, String)> {
        let needed = [
            (Requirement::Files, TREES, spec.needs_trees()),
            (Requirement::Image, IMAGE_OPTIONS, spec.image_options().is_some()),
            (Requirement::Shared, shared::FEATURE, !spec.shared().is_empty()),
            (Requirement::Shared, shared::URIS, spec.shared_uris().is_some()),
            (Requirement::SaveEverySecs, checkpoints::FEATURE, spec.saves()),
            (Requirement::SaveEverySecs, checkpoints::PARTS, spec.has_split_checkpoint()),
            (Requirement::SaveEverySecs, checkpoints::GRACE, spec.save_grace_secs().is_some()),
            (Requirement::SaveEverySecs, project_run::FEATURE, spec.is_run()),
            (Requirement::Preemptible, crate::market::shares::PREEMPT_FEATURE, spec.is_preemptible()),
        ];
        if let Some((field, feature, _)) =
            needed.into_iter().find(|(_, feature, needs)| *needs && !self.has_feature(feature))
        {
            return vec![(field, format!("a worker with the feature {feature}"), "an older version".to_owned())];
        }

        if let Some(request) = spec.model().filter(|request| !self.models().names.contains(&request.name)) {
            return vec![(Requirement::Model, request.name.clone(), self.models().names.join(", "))];
        }
        if let Some(request) = spec.model().filter(|request| !self.serves_path(request.path)) {
            return vec![(Requirement::Model, format!("a server with {}", request.path.as_str()), String::new())];
        }
        let none = AcceptedInputs::default();
        let accepted = self.accepted_inputs().iter().find(|accepted| accepted.kind == spec.kind).unwrap_or(&none);
        let image = spec.container().map(|container| container.image.as_str());
        if image.is_some() || !accepted.images.is_empty() {
            let is_allowed = image.is_some_and(|image| is_image_allowed(&accepted.images, image));
            let refusal = || (Requirement::Image, image.unwrap_or("no image").to_owned(), accepted.images.join(", "));
            return (!is_allowed).then(refusal).into_iter().collect();
        } else if spec.extensions.is_empty() {
            return Vec::new();
        }
        let files = (!accepted.attachments && spec.has_files())
            .then(|| (Requirement::Files, "a command with {files}".to_owned(), String::new()));
        let takes_any = standing.may_take_any_variable
            && self.has_feature(ANY_VARIABLE)
            && self.client_code_types().contains(&spec.kind);
        let names = spec.env().into_iter().flat_map(BTreeMap::keys);
        let env =
            refused_names(Requirement::Env, names.filter(|it| !takes_any || is_reserved_variable(it)), &accepted.env);
        let secrets = refused_names(Requirement::Secrets, spec.secret_names().iter(), &accepted.secrets);
        let saves = (spec.saves() && !self.has_feature(&checkpoints::feature_of(&spec.kind)))
            .then(|| (Requirement::SaveEverySecs, "a command with checkpoints = true".to_owned(), String::new()));
        [files, env, secrets, saves].into_iter().flatten().collect()
    }
}

fn refused_names<'a>(
    field: Requirement,
    wanted: impl Iterator<Item = &'a String>,
    offered: &[String],
) -> Option<(Requirement, String, String)> {
    let refused: Vec<&str> = wanted.filter(|name| !offered.contains(name)).map(String::as_str).collect();
    (!refused.is_empty()).then(|| (field, refused.join(", "), offered.join(", ")))
}
