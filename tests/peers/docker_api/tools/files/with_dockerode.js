// What programs do with dockerode. The argument names one of `jobs`, and each line of output is a result.
const { PassThrough } = require("node:stream");
const { text } = require("node:stream/consumers");
const { setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");
const Docker = require("dockerode");

const docker = new Docker();
const image = process.env.I;
const followProgress = promisify(docker.modem.followProgress.bind(docker.modem));

const jobs = {
  // `run` calls `wait` only after `start` has returned, when a short container may be gone already.
  async autoRemove() {
    const outcomes = {};
    for (let number = 0; number < 30; number++) {
      const output = new PassThrough();
      const options = { HostConfig: { AutoRemove: true }, Labels: { by: "dockerode" } };
      const outcome = await docker.run(image, ["sh", "-c", "echo ran; exit 3"], output, options).then(
        async ([result]) => `status ${result.StatusCode}, output ${(await text(output)).trim()}`,
        (error) => `HTTP ${error.statusCode}`,
      );
      outcomes[outcome] = (outcomes[outcome] ?? 0) + 1;
    }
    console.log(outcomes);
    await until(async () => !(await docker.listContainers({ all: true, filters: { label: ["by=dockerode"] } })).length);
    console.log("all are removed");
  },

  async container() {
    const filters = { container: ["dockerode"], event: ["create", "start", "die", "destroy"] };
    const events = await docker.getEvents({ filters });
    const container = await docker.createContainer({
      name: "dockerode",
      Image: image,
      Cmd: ["sh", "-c", "trap 'exit 7' TERM; httpd -h /tmp; echo ready; sleep 1000 & wait"],
      ExposedPorts: { "80/tcp": {} },
      HostConfig: { PortBindings: { "80/tcp": [{ HostPort: "" }] } },
    });
    await container.start();
    await until(async () => (await container.logs({ stdout: true })).includes("ready"));
    await container.putArchive(await container.getArchive({ path: "/etc/group" }), { path: "/tmp" });
    const port = (await container.inspect()).NetworkSettings.Ports["80/tcp"][0].HostPort;
    console.log("served", (await (await fetch(`http://127.0.0.1:${port}/group`)).text()).split("\n"));

    const attach = { AttachStdin: true, AttachStdout: true, AttachStderr: true };
    const exec = await container.exec({ Cmd: ["sh", "-c", "tr a-z A-Z; echo warned >&2; exit 2"], ...attach });
    const stream = await exec.start({ hijack: true, stdin: true });
    stream.end("typed\n");
    console.log("exec", await demultiplex(stream), (await exec.inspect()).ExitCode);
    console.log("uses memory", (await container.stats({ stream: false, "one-shot": true })).memory_stats.usage > 0);

    await container.stop();
    console.log("stopped", (await container.wait()).StatusCode);
    await container.remove();
    let lines = "";
    for await (const chunk of events) if ((lines += chunk).includes('"destroy"') && lines.endsWith("\n")) break;
    console.log("events", lines.trim().split("\n").map((line) => JSON.parse(line).Action));
  },

  async image() {
    console.log((await followProgress(await docker.pull(image))).at(-1).status);
    const context = { context: "dockerode", src: ["Dockerfile"] };
    await followProgress(await docker.buildImage(context, { t: "dockerode:1", buildargs: { WORD: "built" } }));
    const output = new PassThrough();
    const [result, container] = await docker.run("dockerode:1", [], output);
    console.log(result.StatusCode, (await text(output)).trim());
    await container.remove();
    console.log((await docker.getImage("dockerode:1").remove())[0]);
  },

  async service() {
    const command = ["sh", "-c", "trap 'exit 0' TERM; echo task $SLOT; sleep 1000 & wait"];
    const service = await docker.createService({
      Name: "dockerode",
      TaskTemplate: { ContainerSpec: { Image: image, Command: command, Env: ["SLOT={{.Task.Slot}}"] } },
    });
    const { Spec, Version } = await service.inspect();
    await service.update({ ...Spec, Mode: { Replicated: { Replicas: 2 } }, version: Version.Index });
    const logs = async () => (await service.logs({ stdout: true })).toString().match(/task \d/g) ?? [];
    await until(async () => (await logs()).length === 2);
    console.log((await logs()).sort());
    await service.remove();
  },
};

async function demultiplex(stream) {
  const outputs = [new PassThrough(), new PassThrough()];
  docker.modem.demuxStream(stream, ...outputs);
  stream.on("end", () => outputs.forEach((output) => output.end()));
  return Promise.all(outputs.map((output) => text(output)));
}

async function until(condition) {
  for (const deadline = Date.now() + 60_000; !(await condition()); await sleep(100)) {
    if (Date.now() > deadline) throw new Error(`timed out: ${condition}`);
  }
}

jobs[process.argv[2]]();
