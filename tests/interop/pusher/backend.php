<?php
// Calls Pusher's PHP library. Each line of input is a JSON array of a method and its arguments.
require __DIR__ . '/vendor/autoload.php';

$app = json_decode($argv[1], true);
$client = new Pusher\Pusher($app['key'], $app['secret'], $app['appId'], [
    'host' => $app['host'],
    'port' => $app['port'],
    'scheme' => 'http',
    'useTLS' => false,
    'encryption_master_key_base64' => $app['encryptionMasterKeyBase64'],
]);
while ($line = fgets(STDIN)) {
    $arguments = json_decode($line, true);
    $method = array_shift($arguments);
    try {
        $result = $client->$method(...$arguments);
        $reply = ['result' => $result instanceof Pusher\Webhook ? $result->get_events() : $result];
    } catch (Pusher\PusherException $error) {
        $reply = ['error' => "{$error->getCode()} {$error->getMessage()}"];
    }
    echo json_encode($reply), "\n";
}
