<?php
// A worker that reads its files for each request. PHP remembers resolved paths for two minutes.
while (true) {
    foreach (array_slice($argv, 2) as $mount) {
        $values = array_map(fn($file) => @file_get_contents($file), explode(",", $mount));
        echo $mount . " " . implode(" ", $values) . "\n";
    }
    usleep(200000);
}
