// Sends scripts through ioredis, and retries as src/book/manual/retries.md says.
//
// Usage, in the folder that holds node_modules: KEY_PREFIX=app: node retry.mjs PORT REQUEST...
// Each request is an EVAL with tabs between its arguments. Prints one result per line.
import { createRequire } from "node:module";

const ATTEMPTS_MAX = 5;
const TIMEOUT_MS = 2000;

const require = createRequire(`${process.cwd()}/`);
const { Redis, ReplyError } = require("ioredis");
const [port, ...requests] = process.argv.slice(2);

function connect() {
  const keyPrefix = process.env.KEY_PREFIX;
  return new Redis({ port: Number(port), keyPrefix, commandTimeout: TIMEOUT_MS });
}

let client = connect();

async function sendUntilResult(request) {
  const [, ...args] = request.split("\t");

  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    try {
      return await client.eval(...args);
    } catch (error) {
      console.error(error.message);
      if (!(error instanceof ReplyError)) {
        client.disconnect();
        client = connect();
      }
    }
  }
  throw new Error("no attempt got a result");
}

for (const request of requests) {
  console.log(String(await sendUntilResult(request)));
}
// The timer of a command that was resent would keep the process alive.
process.exit(0);
