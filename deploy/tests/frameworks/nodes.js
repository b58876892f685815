// The addresses of the nodes under test, and the way in which every program here ends.

function address(variable) {
  const [host, port] = process.env[variable].split(":");
  return { host, port: Number(port) };
}

function run(main) {
  main().then(
    () => process.stdout.write("ok\n", () => process.exit(0)),
    (error) => {
      console.error(error);
      process.exit(1);
    },
  );
}

module.exports = { first: address("FIRST_NODE"), second: address("SECOND_NODE"), run };
