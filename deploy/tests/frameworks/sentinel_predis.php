<?php
// Predis through Sentinel, until it is killed. Like a PHP request, each round has a new client. Its
// first command is a read, which goes to a replica and checks its role. It then writes the time.

require "Predis/autoload.php";

$sentinels = array_map(
    fn ($address) => "tcp://$address?timeout=1&read_write_timeout=1",
    explode(",", getenv("SENTINELS")),
);
// Predis 1.1 sends no credentials to a Sentinel.
$parameters = ["username" => "app", "password" => "a-long-random-password", "read_write_timeout" => 5];
$options = ["replication" => "sentinel", "service" => "mymaster", "parameters" => $parameters];

while (true) {
    $began = (int) (microtime(true) * 1000);
    try {
        $client = new Predis\Client($sentinels, $options);
        $client->get("time:predis");
        $client->set("time:predis", $began);
    } catch (Predis\PredisException $error) {
        echo "exception: ", $error->getMessage(), "\n";
    }
    usleep(250000);
}
