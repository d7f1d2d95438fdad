//! Gives a job in a sandbox or a container its client's cache and the lab's directories, and declares those.

use ciro_base::wire::proto::mesh::v1::Assignment;
use ciro_domain::jobs::sandbox::{DIRECTORY, is_within};

use super::Agent;
use crate::executor::{Attempt, OwnView};

/// What an assignment says about the job's view.
pub(super) struct Wish {
    project: String,
    may_use_cache: bool,
    fresh_cache: bool,
    directories: Vec<String>,
    is_of_known_client: bool,
}

impl Wish {
    pub fn of(assignment: &Assignment) -> Self {
        Self {
            project: assignment.project.clone(),
            may_use_cache: assignment.may_use_cache,
            fresh_cache: assignment.fresh_cache,
            directories: assignment.needed_directories.clone(),
            is_of_known_client: assignment.payment.as_ref().is_some_and(|payment| payment.known_client),
        }
    }
}

impl Agent {
    /// A directory may have stopped answering since the award.
    pub(super) fn offers(&self, wish: &Wish) -> bool {
        let is_offered = |path: &String| self.offered_to(wish).iter().any(|offered| is_within(path, offered));
        wish.directories.iter().all(is_offered)
    }

    fn offered_to(&self, wish: &Wish) -> Vec<String> {
        if wish.is_of_known_client { self.parts.lab_directories.offered() } else { vec![] }
    }

    pub(super) fn view_for(&self, work: &Attempt, wish: Wish) -> OwnView {
        if !self.settings.capabilities.gives_own_view(&work.kind) {
            return OwnView::default();
        }
        let extras = &work.extras;
        // Any other container starts from its image alone.
        let takes_cache = extras.container.is_none() || extras.has_runner();
        let has_cache = wish.may_use_cache && takes_cache && !extras.client.is_empty();
        let (caches, room) = (&self.parts.disk.client_caches, self.parts.disk.measured().usage.for_jobs_bytes);
        let cache = has_cache.then(|| caches.lend(&extras.client, work.key, wish.fresh_cache, room));
        OwnView { cache, offered: self.offered_to(&wish), project: wish.project }
    }

    /// Registers again when a directory has begun or ceased to answer.
    pub(super) fn declare_directories(&mut self) {
        if self.settings.offered_directories.is_empty() {
            return;
        }
        self.parts.monitor.activity.lock().directory_problems = self.parts.lab_directories.problems();
        let offered = self.parts.lab_directories.offered();
        if self.settings.capabilities.directories().eq(&offered) {
            return;
        }
        let features = offered.iter().map(|path| format!("{DIRECTORY}{path}"));
        self.settings.capabilities.replace_features(|old| old.starts_with(DIRECTORY), features);
        self.parts.register.send_replace(super::register(&self.settings));
    }
}
