// A site whose sessions are kept in the server: express-session with connect-redis.
// node express_sessions.mjs PORT, started in the folder that holds node_modules. Fails at the first surprise.
import assert from "node:assert/strict";
import { createRequire } from "node:module";

const load = createRequire(`${process.cwd()}/`);
// This package exports nothing to `require`, and `import` would not search the current folder.
const { RedisStore } = await import(`${process.cwd()}/node_modules/connect-redis/dist/connect-redis.js`);
const redis = await load("redis").createClient({ socket: { port: Number(process.argv[2]) } }).connect();
await redis.flushAll();

// Two processes of the same site differ in nothing else.
function site() {
  const store = new RedisStore({ client: redis });
  const app = load("express")();
  app.use(load("express-session")({ store, secret: "s", resave: false, saveUninitialized: false }));
  app.get("/", (request, response) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    response.send(`${request.session.visits}`);
  });
  app.get("/look", (request, response) => response.send(`${request.session.visits}`));
  app.get("/leave", (request, response) => request.session.destroy(() => response.send("bye")));
  return new Promise((resolve) => {
    const server = app.listen(0, "127.0.0.1", () => resolve({ server, store, port: server.address().port }));
  });
}

const sites = [await site(), await site()];
let cookie;
async function visit({ port }, path = "/") {
  const reply = await fetch(`http://127.0.0.1:${port}${path}`, { headers: cookie ? { cookie } : {} });
  cookie ??= reply.headers.get("set-cookie").split(";")[0];
  return reply.text();
}

assert.deepEqual([await visit(sites[0]), await visit(sites[1]), await visit(sites[0])], ["1", "2", "3"]);
const [key] = await redis.keys("sess:*");
assert.ok((await redis.ttl(key)) > 86_000);
await redis.expire(key, 100);
assert.equal(await visit(sites[1], "/look"), "3"); // A look alone lets the session live on.
assert.ok((await redis.ttl(key)) > 86_000);
const all = (method) => new Promise((resolve) => sites[0].store[method]((error, found) => resolve(found)));
assert.equal(await all("length"), 1);
assert.equal((await all("all"))[0].visits, 3);
assert.equal(await visit(sites[0], "/leave"), "bye");
assert.equal(await redis.exists(key), 0);
assert.equal(await visit(sites[1]), "1");
await all("clear");
assert.equal(await redis.dbSize(), 0);
for (const { server } of sites) server.close();
await redis.close();
console.log("ok");
