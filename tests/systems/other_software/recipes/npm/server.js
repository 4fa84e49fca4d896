// Admits the requests that have the token of its environment. An orderly stop takes a moment, and is recorded.
const fs = require("fs");

require("os").userInfo();
require("http")
  .createServer((request, response) => {
    response.writeHead(request.headers.authorization === process.env.TOKEN ? 200 : 401).end();
  })
  .listen(Number(fs.readFileSync("port")), "127.0.0.1");

process.on("SIGTERM", () =>
  setTimeout(() => {
    fs.appendFileSync("stops", "stop\n");
    process.exit();
  }, 300),
);
