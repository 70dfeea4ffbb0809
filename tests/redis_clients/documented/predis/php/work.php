<?php
// Writes and reads through Predis and through Laravel, before and after a node dies. The arguments are the Redis ports.
require 'Predis/autoload.php';
require 'Illuminate/Redis/autoload.php';
function env($name) { return getenv($name) ?: null; }
eval(file_get_contents('predis.php') . file_get_contents('laravel.php'));

$nodes = array_map(fn ($port) => ['host' => '127.0.0.1', 'port' => $port], array_slice($argv, 1));
$laravel = new Illuminate\Redis\RedisManager(null, $redis['client'], $redis);
$clients = [connect($nodes, env('REDIS_PASSWORD')), $laravel->connection('cache')];
$read = [[], []];
foreach (range(0, 19) as $number) {
    if ($number == 10) {
        echo "working\n";
        fgets(STDIN);
    }
    foreach ($clients as $index => $client) {
        // Predis chooses a replica only if the first command is a read.
        $client->get("number:$number");
        $client->set("number:$number", $number);
        $read[$index][] = (int) $client->get("number:$number");
    }
}
echo json_encode($read);
