// What the Sentinel programs share: the addresses, the manual's user and its options for ioredis.

const sentinels = process.env.SENTINELS.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const login = { username: "app", password: "a-long-random-password" };
const connection = {
  sentinels,
  name: "mymaster",
  sentinelCommandTimeout: 1000,
  socketTimeout: 15000,
  ...login,
  sentinelUsername: login.username,
  sentinelPassword: login.password,
};
const report = (error) => console.error(String(error));

module.exports = { connection, login, report, sentinels };
