// Types that all modules share. Those of the API are generated from /openapi.json when the source is checked.
import type { components, paths } from "ciro-openapi";

declare global {
  type Api = components["schemas"];
  type Job = Api["Job"];
  type Answer<Path extends keyof paths> = paths[Path] extends {
    get: { responses: { 200: { content: { "application/json": infer Body } } } };
  }
    ? Body
    : never;
  type ApiPath = keyof paths;

  type Maybe<T> = T | null | undefined;
  type Params = Record<string, Maybe<string | number>>;
  type Child = Node | Maybe<string | number | false> | Child[];

  interface Column<Row> {
    name: string;
    /** Replaces the name in the head of the table. */
    heading?: Child;
    cell: (row: Row, all: Row[]) => Child;
    /** A class: `number`, `text` for one that may wrap, or `extra` for one that phones leave out. */
    kind?: string;
  }

  /** `load` is called every two seconds. The function that it returns draws the page, also after a click. */
  interface Page {
    title: string;
    load: () => Promise<() => Child>;
  }

  /** The parts of the address behind `#`, and what a page needs of the frame around it. */
  interface Context {
    id: string;
    query: Record<string, string>;
    /** Draws the page again from the data that it has. */
    draw: () => void;
    /** The leader, unless there is none or the data is old. */
    leader: () => Maybe<string>;
  }
}
