# Import the file, so that you need not type the password. The variable
# `SHOP_PASSWORD` becomes the secret `shop-password`.
strongroom secret import shop/.env
#> line 1: shop-password created

# A node receives a secret only if one of its services needs it. Create the
# service, and see that its file has arrived.
strongroom service create shop --secret shop-password
strongroom service ps shop
#> node...  files in place  shop-password  ...

# The import does not change the file, so delete this last copy in clear text.
rm shop/.env
