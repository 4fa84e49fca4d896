// Readers that use Node's fs.watch, directly or through chokidar.
const fs = require("node:fs");
const path = require("node:path");

const RECONNECT_MS = 300;
const [library, place, order] = process.argv[2].split(" ");

function read(files) {
  let values;
  try {
    values = files.map((file) => fs.readFileSync(file, "utf8"));
  } catch (error) {
    values = [error.code];
  }
  console.log(files.join(), ...values);
}

function followFiles(files) {
  const watch = () => {
    const watchers = files.map((file) =>
      fs.watch(file, () => {
        watchers.forEach((watcher) => watcher.close());
        followFiles(files);
      }),
    );
  };
  if (order === "watch-first") watch();
  read(files);
  if (order === "read-first") watch();
  if (order === "slow") setTimeout(watch, RECONNECT_MS);
}

for (const mount of process.argv.slice(3)) {
  const files = mount.split(",");
  const directory = path.dirname(files[0]);
  const onEvent = (_event, name) => {
    if (place !== "name" || files.includes(path.resolve(directory, name))) read(files);
  };
  if (library !== "fs.watch") {
    const watcher = require(library).watch(place === "file" ? files : directory);
    if (place === "file") watcher.on("change", () => read(files));
    else watcher.on("all", onEvent);
    watcher.on("ready", () => read(files)).on("error", console.error);
  } else if (place === "file") {
    followFiles(files);
  } else {
    fs.watch(directory, onEvent);
    read(files);
  }
}
