// Shortens the commands of runs in a list, so that the words in which they differ stay visible.

/** The program and its script say what it is. */
const HEAD_WORDS = 2;
const SHORT = 40;

/** @type {WeakMap<Job[], Map<string, string[][]>>} */
const byHead = new WeakMap();

/** @param {string[]} words */
const headOf = (words) => words.filter((word) => !word.includes("=")).slice(0, HEAD_WORDS);

/**
 * Each word with the option before it, if there is one.
 * @param {string[]} words
 */
const pairsOf = (words) =>
  words.map((word, place) =>
    words[place - 1]?.startsWith("--") && !word.startsWith("--") ? `${words[place - 1]} ${word}` : word,
  );

/**
 * For each program and script: the pairs of each different command.
 * @param {Job[]} jobs
 */
function groupsOf(jobs) {
  const commands = new Set(jobs.flatMap((job) => (job.run ? [job.run.command] : [])));
  /** @type {Map<string, string[][]>} */
  const groups = new Map();
  for (const words of [...commands].map((command) => command.split(" "))) {
    const head = headOf(words).join(" ");
    groups.set(head, [...(groups.get(head) ?? []), pairsOf(words)]);
  }
  return groups;
}

/**
 * @param {string} command
 * @param {Job[]} jobs all of the list
 */
export function shortCommand(command, jobs) {
  const groups = byHead.get(jobs) ?? groupsOf(jobs);
  byHead.set(jobs, groups);
  const words = command.split(" ");
  const head = headOf(words).join(" ");
  const alike = groups.get(head) ?? [];
  if (command.length <= SHORT || alike.length < 2) return command;
  const own = pairsOf(words).filter((pair) => !alike.every((other) => other.includes(pair)));
  return `${head} … ${own.join(" ")}`;
}
