<?php
// Sends scripts through phpredis, and retries as src/book/manual/retries.md says.
//
// Usage: KEY_PREFIX=app: php retry.php PORT REQUEST...
// Each request is an EVAL with tabs between its arguments. Prints one result per line.

const ATTEMPTS_MAX = 5;
const TIMEOUT_SECONDS = 2;

function connect(int $port): Redis
{
    $client = new Redis();
    $client->connect('127.0.0.1', $port, TIMEOUT_SECONDS);
    $client->setOption(Redis::OPT_READ_TIMEOUT, TIMEOUT_SECONDS);
    $client->setOption(Redis::OPT_PREFIX, getenv('KEY_PREFIX'));
    return $client;
}

$port = (int) $argv[1];
$client = connect($port);

foreach (array_slice($argv, 2) as $request) {
    $words = explode("\t", $request);
    [, $script, $key_count] = $words;

    // phpredis returns false both for null and for an `ERR` reply. Neither is a result.
    $result = false;
    for ($attempt = 0; $attempt < ATTEMPTS_MAX && $result === false; $attempt++) {
        try {
            $result = $client->eval($script, array_slice($words, 3), (int) $key_count);
        } catch (RedisException $error) {
            fwrite(STDERR, "{$error->getMessage()}\n");
            $client = connect($port);
        }
    }

    if ($result === false) {
        throw new Exception('no attempt got a result');
    }
    echo "$result\n";
}
