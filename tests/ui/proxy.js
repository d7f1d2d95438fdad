// A reverse proxy in front of a node. With `files`, it serves the web UI from that directory instead of the node's.

import { readFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { basename, extname, join } from "node:path";
import { HERE } from "./cluster.js";

const MEDIA = { ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };

export async function startProxy({ node, port = 0, prefix = "", files }) {
  const server = createServer(async (asked, answer) => {
    if (!asked.url.startsWith(`${prefix}/`)) return answer.writeHead(404).end();
    const path = asked.url.slice(prefix.length);
    const own = files && path.startsWith("/ui/") && (await readFile(join(files, basename(path))).catch(() => null));
    if (own) return answer.writeHead(200, { "content-type": MEDIA[extname(path)] }).end(own);
    const passed = request(node + path, { method: asked.method, headers: asked.headers }, (of) =>
      of.pipe(answer.writeHead(of.statusCode, of.headers)),
    );
    asked.pipe(passed.on("error", () => (answer.headersSent ? answer.destroy() : answer.writeHead(502).end())));
  });
  await new Promise((resolve) => server.listen(port, "127.0.0.1", resolve));
  return { port: server.address().port, stop: () => (server.closeAllConnections(), server.close()) };
}

if (process.argv[1] === join(HERE, "proxy.js")) {
  const { port } = await startProxy({ node: process.argv[2], files: join(HERE, "../../src/api/ui") });
  console.log(`http://127.0.0.1:${port}/ has the files on disk, and the API of ${process.argv[2]}`);
}
